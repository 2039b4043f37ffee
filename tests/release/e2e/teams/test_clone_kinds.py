"""`spawn --from-here` and `fetch` work in every kind of clone, or fail with a command that makes them work."""

import re
import secrets

import pytest

from fleettrio.errors import FAILED, USAGE
from tests.support.e2e.teams import spawn_here, worktree_of
from tests.support.repositories import Repo

LINES = "".join(f"line {number}\n" for number in range(200))
KINDS = ["--sparse", "--filter=blob:none", "--sparse --filter=blob:none", "--filter=tree:0", "--depth=1"]


@pytest.fixture
def origin(repo):
    repo.git("config", "uploadpack.allowFilter", "true")
    repo.commit(-40, "lead", src__long_txt="earlier\n")
    repo.commit(-30, "lead", src__long_txt=LINES)
    return repo


def clone(origin, options):
    origin.git("clone", "-q", *options.split(), origin.folder.as_uri(), "../clone")
    return Repo(origin.folder.with_name("clone"))


def follow(advice, repo):
    repo.git(*re.search(r"`git (fetch [^`]*)`", " ".join(advice.split()))[1].split())


def name():
    return f"w{secrets.token_hex(3)}"


@pytest.mark.parametrize("options", KINDS)
def test_spawn_from_a_clone(laptop, box, origin, options):
    here, agent = clone(origin, options), name()
    here.write(1, notes_txt="uncommitted")
    if options != "--sparse":
        refused = laptop.cli("spawn", "shell@box", "--from-here", "--name", agent, cwd=here.folder)
        assert refused.code == (USAGE if options == "--depth=1" else FAILED)
        follow(refused.err, here)
    spawn_here(laptop, here, "--name", agent)
    tree = worktree_of(box, agent).folder
    assert ((tree / "src/long.txt").read_text(), (tree / "notes.txt").read_text()) == (LINES, "uncommitted")


@pytest.mark.parametrize("options", KINDS)
def test_a_clone_spawns_into_a_full_one_and_fetches(laptop, box, origin, options):
    here = clone(origin, options)
    here.write(1, notes_txt="uncommitted")
    [agent] = spawn_here(laptop, here, "--name", name(), "--cwd", origin.cwd)
    work = worktree_of(box, agent).commit(2, "agent", src__long_txt=LINES + "last\n")
    [result] = laptop.ok("fetch", agent, "--json", cwd=here.folder).json()["agents"]
    assert here.git("rev-parse", result["branch"]) == work
    assert here.git("show", f"{work}:src/long.txt") == LINES + "last"
    here.git("fsck")


@pytest.mark.parametrize("options", KINDS)
def test_a_clone_on_the_host_takes_the_commits_and_gives_the_work(laptop, box, origin, options):
    there = clone(origin, options)
    origin.commit(0, "lead", src__long_txt=LINES + "unpushed\n")
    [agent] = spawn_here(laptop, origin, "--name", name(), "--cwd", there.cwd)
    worktree_of(box, agent).write(2, README_md="changed")
    [result] = laptop.ok("fetch", agent, "--json", cwd=origin.folder).json()["agents"]
    assert origin.git("diff", "--name-only", "HEAD", result["branch"]) == "README.md"


@pytest.mark.parametrize("has_later_commit", [False, True])
def test_a_shallow_clone_that_lacks_the_agents_base(laptop, box, origin, has_later_commit):
    [agent] = spawn_here(laptop, origin, "--group", group := name(), *["--cwd", origin.cwd] * has_later_commit)
    work = worktree_of(box, agent).commit(2, "agent", a_txt="work")
    origin.commit(3, "lead", b_txt="later")
    here = clone(origin, "--depth=1")
    refused = laptop.cli("fetch", f"group:{group}", cwd=here.folder)
    assert (refused.code, here.git("branch", "--list", "fleet/*")) == (FAILED, "")
    follow(refused.text + refused.err, here)
    assert laptop.ok("fetch", agent, "--json", cwd=here.folder).json()["agents"][0]["commit"] == work
