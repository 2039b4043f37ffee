"""`stop` and `prune` remove only what the caller has, and `fetch` finds the rest."""

import os
import shutil
from pathlib import Path

import pytest

from fleettrio.daemon.agents.launch.worktree_removal import REMOVED
from fleettrio.errors import FAILED
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import call
from tests.support.e2e.teams import PROFILE, fetch, new_project, spawn_here, stop, worktree_of
from tests.support.in_process import InProcessFleet
from tests.support.repositories import Repo


def prune(box, repo, *options):
    """Return whether the box's repository of this project is gone, or None if it is not listed."""
    root = repo.git("rev-list", "--max-parents=0", "HEAD")[:12]
    orphans = box.cli("prune", "--json", *options).json()["orphans"]
    return next((each["gone"] for each in orphans if each["what"].endswith(root)), None)


@pytest.mark.release
def test_a_namesake_in_another_project_keeps_its_ignored_files(laptop, box, repo, agent, tree, name, tmp_path):
    tree.write(1, build__results_txt="only here")
    stop(laptop, repo, agent)
    blog = new_project(tmp_path, "blog")
    spawn_here(laptop, blog, "--name", name, "--group", name)
    other = worktree_of(box, agent)
    other.write(1, build__a_txt="junk")
    assert [each["outcome"] for each in fetch(laptop, blog, agent)] == ["created", "skipped"]
    assert len(stop(laptop, blog, agent, "--discard-ignored", "--json").json()["agents"]) == 1
    for address in (agent, f"group:{name}"):
        done = laptop.cli("stop", address, "--discard-ignored", "--json", cwd=blog.folder)
        assert (done.code, done.json()["agents"][0]["reason"]) == (FAILED, "other-project")
    assert (tree.folder.exists(), other.folder.exists()) == (True, False)
    stop(laptop, repo, agent, "--discard-ignored")
    assert not tree.folder.exists()


def test_another_hosts_fetch_does_not_count(laptop, box, repo, agent, tree, tmp_path):
    tree.write(1, a_txt="uncommitted")
    repo.git("clone", "-q", repo.cwd, str(tmp_path / "clone"))
    fetch(box, Repo(tmp_path / "clone"), agent)
    stop(laptop, repo, agent)
    fetch(box, Repo(tmp_path / "clone"), agent)
    assert repo.git("show", fetch(laptop, repo, agent)[0]["branch"] + ":a.txt") == "uncommitted"
    assert not tree.folder.exists()


@pytest.mark.release
def test_the_spawners_fetch_does_not_count_for_another_hosts_stop(laptop, box, repo, agent, tree):
    tree.write(1, a_txt="uncommitted")
    fetch(laptop, repo, agent)
    stop(box, repo, agent)
    assert tree.folder.exists()


def test_side_work_keeps_the_worktree_and_is_fetched_with_its_own_agent(laptop, box, repo, agent, tree, name):
    [sibling] = spawn_here(laptop, repo, "--name", f"{name}-b")
    tree.git("switch", "-qc", "feature/x")
    branch = tree.commit(1, "agent", a_txt="aside")
    tree.git("switch", "-q", "-")
    abandoned = tree.commit(2, "agent", b_txt="reset away")
    tree.git("reset", "-q", "--hard", "HEAD^")
    tree.write(3, c_txt="stashed")
    tree.git("stash", "-u")
    stash = tree.git("rev-parse", "stash")
    assert fetch(laptop, repo, sibling)[0]["side_refs"] == []
    stop(laptop, repo, sibling)
    stop(laptop, repo, agent)
    assert prune(box, repo, "--yes") is None
    refs = fetch(laptop, repo, agent)[0]["side_refs"]
    assert repo.git("rev-parse", *refs).split() == [branch, stash, abandoned]
    assert refs[0] == f"refs/heads/fleet/box/{name}+feature-x"
    repo.git("stash", "apply", refs[1])
    assert (repo.folder / "c.txt").exists()
    assert [prune(box, repo), prune(box, repo, "--yes"), prune(box, repo)] == [False, True, None]


def test_oversize_side_work_blocks_only_the_removal(laptop, repo, agent, tree):
    (tree.folder / "dataset").write_bytes(os.urandom(1_200_000))
    tree.commit(1, "agent")
    tree.git("reset", "-q", "--hard", "HEAD^")
    commit = tree.commit(2, "agent", a_txt="work")
    assert fetch(laptop, repo, agent)[0]["commit"] == commit
    stop(laptop, repo, agent)
    assert tree.folder.exists()


@pytest.mark.parametrize("kind", ["branch", "tag"])
def test_a_project_with_a_ref_that_nobody_fetched_is_kept(laptop, box, repo, agent, tree, kind):
    tree.git(kind, "unvisited", "HEAD" if kind == "tag" else tree.git("commit-tree", "-m", "work", "HEAD^{tree}"))
    stop(laptop, repo, agent)
    assert prune(box, repo, "--yes") is False


def test_a_project_is_kept_for_a_worktree_whose_link_is_broken(box, repo, tree):
    Path(tree.git("rev-parse", "--absolute-git-dir"), "gitdir").write_text("/moved/.git\n")
    assert prune(box, repo, "--yes") is None


def test_an_offline_host_is_named(laptop, box, repo, agent, tree, name):
    tree.write(1, a_txt="work")
    stop(laptop, repo, agent)
    [local] = spawn_here(laptop, repo, "--name", name, "--group", name, profile="shell")
    box.stop()
    try:
        wait_until("box is offline", lambda: not all(each.status == "up" for each in call(laptop, "list").hosts))
        done = laptop.cli("fetch", f"group:{name}", "--json", cwd=repo.folder)
    finally:
        box.up()
        laptop.fleet.wait_heard()
    outcomes = {each["agent"]: each["outcome"] for each in done.json()["agents"]}
    assert (done.code, outcomes) == (FAILED, {"@box": "failed", local: "created"})


def test_a_worktree_that_the_store_does_not_know_can_be_fetched(repo, tmp_path):
    with InProcessFleet("box", standalone=True, more=PROFILE) as fleet:
        box = fleet["box"]
        box.stop()
        shutil.copy(box.paths.store, tmp_path / "older.db")
        box.up()
        tree = worktree_of(box, spawn_here(box, repo, "--group", "crew")[0])
        commit = tree.commit(1, "agent", a_txt="work")
        box.stop()
        shutil.copy(tmp_path / "older.db", box.paths.store)
        box.up()
        assert box.agent("shell@box") is None
        assert [each["commit"] for each in fetch(box, repo, "group:crew")] == [commit]
        assert not tree.folder.exists()


@pytest.mark.release_variants
@pytest.mark.parametrize("left", ["renamed", "unlinked"])
def test_an_interrupted_removal_is_completed(laptop, box, repo, agent, tree, name, left):
    tree.commit(1, "agent", build__a_txt="ignored")
    fetch(laptop, repo, agent)
    stop(laptop, repo, agent)
    assert "build/" in box.cli("prune", "--yes").text
    for folder in ("build", "src"):
        shutil.rmtree(tree.folder / folder)
    (tree.folder / ".git").unlink()
    if left == "renamed":
        tree.folder.rename(f"{tree.folder}{REMOVED}")
    assert prune(box, repo, "--yes") is not None
    assert not any(box.paths.state_dir.glob(f"worktrees*/{name}*"))


@pytest.mark.release
def test_only_tags_that_were_not_sent_keep_a_project(laptop, box, repo, name):
    repo.git("tag", "-am", "release", "v1")
    for has_own in (False, True):
        [agent] = spawn_here(laptop, repo, "--name", name)
        if has_own:
            worktree_of(box, agent).git("tag", "-fam", "mine", "v1")
        stop(laptop, repo, agent)
        assert prune(box, repo, "--yes") is not has_own


def test_a_stopped_agents_work_needs_the_operator_until_it_is_fetched(laptop, box, repo, agent, tree):
    def listed():
        return [(item.kind, item.command) for item in call(box, "attention").items if item.agent == agent]

    tree.write(1, a_txt="work", _env="ignored")
    assert listed() == []
    stop(laptop, repo, agent)
    assert listed() == [("unfetched", f"fleettrio fetch {agent}")]
    fetch(laptop, repo, agent)
    assert (listed(), tree.folder.exists()) == ([], True)
