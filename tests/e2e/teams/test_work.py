"""`spawn --from-here`, `fetch` and `stop` between two hosts: the work comes back, and none is lost."""

import os
import secrets

import pytest

from fleettrio.errors import FAILED, USAGE
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.teams import fetch, new_project, spawn_here, worktree_of, worktrees
from tests.support.repositories import Repo


@pytest.fixture
def name():
    return f"w{secrets.token_hex(3)}"


@pytest.fixture
def agent(laptop, repo, name):
    return spawn_here(laptop, repo, "--name", name)[0]


def state_of(repo):
    return repo.head, repo.git("status", "--porcelain"), repo.git("diff"), repo.git("branch", "--show-current")


def test_a_crew_starts_from_the_laptops_files_and_its_work_comes_back(laptop, box, repo, tmp_path):
    repo.git("config", "user.name", "Ada")
    repo.git("config", "user.email", "ada@example.org")
    repo.write(0, src__app_py="v2\n", notes_txt="untracked\n")
    (repo.folder / ".env").write_text("SECRET=1\n")
    before, kept = state_of(repo), worktrees(box)
    crew = spawn_here(laptop, repo, "--count", "3", "--group", "crew")
    assert crew == ["shell@box", "shell-2@box", "shell-3@box"]
    assert not (worktree_of(box, crew[0]).folder / ".env").exists()

    script = "mkdir -p __pycache__; touch __pycache__/a.pyc; cat src/app.py notes.txt > t{0}; git add t{0}; "
    script += "git commit -qm t{0}; echo {0} > draft{0}; echo done"
    (tasks := tmp_path / "tasks.txt").write_text("\n".join(script.format(number) for number in range(6)))
    laptop.ok("send", "group:crew", "--any", "--each", str(tasks), "--wait", cwd=repo.folder)

    results = fetch(laptop, repo, "group:crew")
    assert [each["branch"] for each in results] == ["fleet/box/shell", "fleet/box/shell-2", "fleet/box/shell-3"]
    files = {
        name: each["branch"] for each in results for name in repo.git("ls-tree", "--name-only", each["branch"]).split()
    }
    assert {f"{kind}{number}" for kind in ("t", "draft") for number in range(6)} <= files.keys()
    assert repo.git("show", f"{files['t0']}:t0") == "v2\nuntracked"
    assert repo.git("log", "-1", "--format=%an", files["t0"], "--", "t0") == "Ada"
    assert sum(each["commits"] for each in results) == 6
    assert state_of(repo) == before

    stopped = laptop.ok("stop", "group:crew", "--json", cwd=repo.folder).json()["agents"]
    assert [each["outcome"] for each in stopped] == ["stopped"] * 3
    assert worktrees(box) == kept
    repo.git("fsck", "--strict")


@pytest.mark.release
def test_a_second_spawn_sends_only_what_is_new(laptop, repo, name):
    (repo.folder / "large").write_bytes(os.urandom(2_000_000))
    repo.commit(-40, "lead")
    command = ("spawn", "shell@box", "--from-here", "--json")
    first = laptop.ok(*command, "--name", f"{name}a", cwd=repo.folder).json()
    repo.commit(-30, "lead", src__app_py="v2\n")
    second = laptop.ok(*command, "--name", f"{name}b", cwd=repo.folder).json()
    third = laptop.ok(*command, "--name", f"{name}c", cwd=repo.folder).json()
    assert first["sent"] > 2_000_000
    assert 2_000 > second["sent"] > third["sent"] == 0
    assert second["base"] == repo.head


@pytest.mark.release
def test_an_agent_starts_in_the_callers_folder(laptop, box, repo, name):
    laptop.ok("spawn", "shell@box", "--from-here", "--name", name, cwd=repo.folder / "src")
    assert laptop.ok("send", f"{name}@box", "pwd", "--wait").text.split()[0] == f"{worktree_of(box, name).folder}/src"


def test_an_edit_after_the_fetch_keeps_the_worktree_until_it_is_fetched_too(laptop, box, repo, agent, name):
    tree = worktree_of(box, agent)
    tree.write(1, a_txt="first")
    [first] = fetch(laptop, repo, agent)
    tree.write(2, a_txt="later")
    laptop.ok("stop", agent)
    assert tree.folder.exists()
    wait_until("it is gone", lambda: not laptop.agent(agent))
    [second] = fetch(laptop, repo, agent)
    assert (second["outcome"], second["branch"]) == ("updated", f"fleet/box/{name}")
    assert repo.git("show", f"fleet/box/{name}:a.txt") == "later"
    assert repo.git("for-each-ref", "--contains", first["commit"])
    assert not tree.folder.exists()


@pytest.mark.release
def test_unfetched_commits_stay_and_are_found_by_their_group(laptop, box, repo, name):
    [agent] = spawn_here(laptop, repo, "--name", name, "--group", name)
    commit = worktree_of(box, agent).commit(1, "agent", a_txt="work")
    laptop.ok("stop", f"group:{name}", cwd=repo.folder)
    wait_until("it is gone", lambda: not laptop.agent(agent))
    assert [each["commit"] for each in fetch(laptop, repo, f"group:{name}")] == [commit]


@pytest.mark.release
def test_a_rewritten_history_loses_no_commit(laptop, box, repo, agent, name):
    tree = worktree_of(box, agent)
    old = tree.commit(1, "agent", a_txt="old")
    fetch(laptop, repo, agent)
    tree.git("reset", "-q", "--hard", "HEAD^")
    assert fetch(laptop, repo, agent)[0]["commit"] == repo.git("rev-parse", f"fleet/box/{name}") == repo.head
    new = tree.commit(2, "agent", a_txt="new")
    fetch(laptop, repo, agent)
    assert repo.git("rev-parse", f"fleet/box/{name}") == new
    assert repo.git("for-each-ref", "--contains", old, "refs/fleettrio/saved")


@pytest.mark.release
@pytest.mark.parametrize("is_checked_out", [False, True])
def test_a_branch_that_the_user_has_taken_over_stays(laptop, box, repo, agent, name, is_checked_out):
    tree, branch = worktree_of(box, agent), f"fleet/box/{name}"
    tree.commit(1, "agent", a_txt="1")
    fetch(laptop, repo, agent)
    repo.git("switch", "-q", branch)
    mine = repo.head if is_checked_out else repo.commit(2, "user", b_txt="mine")
    if not is_checked_out:
        repo.git("switch", "-q", "main")
    assert fetch(laptop, repo, agent)[0]["outcome"] == "unchanged"
    before = state_of(repo)
    for minute in (3, 4):
        theirs = tree.commit(minute, "agent", a_txt=str(minute))
        assert fetch(laptop, repo, agent)[0]["branch"] == f"{branch}.2"
        assert repo.git("rev-parse", branch, f"{branch}.2").split() == [mine, theirs]
    assert state_of(repo) == before


@pytest.mark.release
def test_a_later_agent_of_the_same_name_does_not_replace_the_branch(laptop, box, repo, name):
    tips = []
    for text in ("monday", "tuesday"):
        [agent] = spawn_here(laptop, repo, "--name", name)
        worktree_of(box, agent).write(1, a_txt=text)
        tips += [each["commit"] for each in fetch(laptop, repo, agent)]
        laptop.ok("stop", agent)
        wait_until("it is gone", lambda: not laptop.agent(f"{name}@box"))
    assert repo.git("rev-parse", f"fleet/box/{name}", f"fleet/box/{name}.2").split() == tips


@pytest.mark.release
def test_ignored_files_keep_the_worktree_until_they_are_discarded(laptop, box, repo, agent):
    tree = worktree_of(box, agent)
    tree.write(1, new__a_txt="fetched", new__build__report_txt="ignored")
    fetch(laptop, repo, agent)
    laptop.ok("stop", agent)
    assert (tree.folder / "new/build/report.txt").exists()
    wait_until("it is gone", lambda: not laptop.agent(agent))
    laptop.ok("stop", agent, "--discard-ignored", cwd=repo.folder)
    assert not tree.folder.exists()


@pytest.mark.release_variants
@pytest.mark.parametrize("kind", ["hidden", "nested", "unfetched"])
def test_what_a_fetch_did_not_take_is_never_discarded(laptop, box, repo, agent, kind):
    tree = worktree_of(box, agent)
    if kind == "hidden":
        tree.git("update-index", "--assume-unchanged", "src/app.py")
        tree.write(1, src__app_py="edited")
    if kind == "nested":
        tree.write(1, vendor__a_txt="fetched")
        Repo.new(tree.folder / "vendor/lib", b_txt="only here")
    fetch(laptop, repo, agent)
    if kind == "unfetched":
        tree.write(1, a_txt="later")
    laptop.ok("stop", agent, "--discard-ignored", cwd=repo.folder)
    assert tree.folder.exists()


@pytest.mark.release
def test_work_that_was_put_aside_is_named(laptop, box, repo, agent):
    tree = worktree_of(box, agent)
    tree.git("switch", "-qc", "experiment")
    tree.commit(1, "agent", a_txt="aside")
    tree.git("switch", "-q", "-")
    tree.write(2, src__app_py="stashed")
    tree.git("stash")
    branches, stash = fetch(laptop, repo, agent)[0]["notes"]
    assert "experiment" in branches
    assert "stash" in stash


def test_another_repository_gets_nothing(laptop, repo, agent, tmp_path):
    other = new_project(tmp_path, "blog")
    done = laptop.cli("fetch", agent, "--json", cwd=other.folder)
    assert (done.code, done.json()["agents"][0]["reason"]) == (FAILED, "other-project")
    assert other.git("for-each-ref", "--format=%(refname)") == "refs/heads/main"
    assert laptop.cli("fetch", agent, cwd=tmp_path).code == USAGE


@pytest.mark.release
def test_an_existing_clone_supplies_the_history(laptop, box, repo, name, tmp_path):
    (repo.folder / "large").write_bytes(os.urandom(500_000))
    repo.commit(-40, "lead")
    repo.git("clone", "-q", repo.cwd, str(clone := tmp_path / "clone"))
    Repo(clone).commit(-20, "other", b_txt="ahead")
    head = repo.commit(-30, "lead", src__app_py="unpushed\n")
    command = ("spawn", "shell@box", "--from-here", "--name", name, "--json", "--cwd")
    assert laptop.cli(*command, new_project(tmp_path, "blog").cwd, cwd=repo.folder).code == USAGE
    assert laptop.ok(*command, str(clone), cwd=repo.folder).json()["sent"] < 2_000
    assert worktree_of(box, name).head == head
    assert not Repo(clone).git("status", "--porcelain")


@pytest.mark.release
def test_a_shallow_clone_needs_a_clone_on_the_host(laptop, repo, name, tmp_path):
    repo.git("clone", "-q", "--depth=1", f"file://{repo.cwd}", str(shallow := tmp_path / "shallow"))
    assert laptop.cli("spawn", "shell@box", "--from-here", cwd=shallow).code == USAGE
    laptop.ok("spawn", "shell@box", "--from-here", "--name", name, "--cwd", repo.cwd, cwd=shallow)


def test_neither_side_makes_git_run_a_program(laptop, box, repo, name, tmp_path):
    repo.git("clone", "-q", repo.cwd, str(clone := tmp_path / "clone"))
    (repo.folder / ".gitattributes").write_text("* filter=trap diff=trap\n")
    repo.commit(-30, "lead")
    (trap := tmp_path / "trap").write_text(f"#!/bin/sh\ntouch {tmp_path}/ran\ncat\n")
    trap.chmod(0o755)
    for each in (repo, Repo(clone)):
        for key in ("filter.trap.smudge", "filter.trap.clean", "diff.trap.textconv", "core.fsmonitor"):
            each.git("config", key, str(trap))
        for hook in ("post-checkout", "reference-transaction", "post-index-change", "pre-auto-gc"):
            (each.folder / ".git/hooks" / hook).symlink_to(trap)
    [agent] = spawn_here(laptop, repo, "--name", name, "--cwd", str(clone))
    worktree_of(box, agent).write(1, a_txt="work")
    fetch(laptop, repo, agent)
    laptop.ok("stop", agent)
    assert not (tmp_path / "ran").exists()


def test_a_commit_with_a_git_folder_is_refused(laptop, box, repo, agent, name):
    tree = worktree_of(box, agent)
    (tree.folder / "entry").write_bytes(b"40000 .git\0" + bytes.fromhex(tree.git("rev-parse", "HEAD:src")))
    bad = tree.git("hash-object", "-w", "-t", "tree", "--literally", "entry")
    (tree.folder / "entry").unlink()
    middle = tree.git("commit-tree", "-p", "HEAD", "-m", "bad", bad)
    tree.git("update-ref", "HEAD", tree.git("commit-tree", "-p", middle, "-m", "good", "HEAD^{tree}"))
    assert laptop.cli("fetch", agent, cwd=repo.folder).code == FAILED
    assert not repo.git("branch", "--list", f"fleet/box/{name}")
