"""The cache of root commits, against real git."""

import shutil

import pytest
import trio

from fleettrio.daemon.git import repository, roots
from fleettrio.daemon.git.command import GitError, git_output
from fleettrio.daemon.git.repository import inspect_worktree
from fleettrio.testing.histories import make_history
from tests.support.repositories import Repo

LONG = 2 * roots.NEARBY + 50


class Git:
    """Records the commands that the cache runs. Walks of a whole history wait for `may_walk`."""

    def __init__(self):
        self.commands, self.may_walk, self.is_walking = [], trio.Event(), trio.Event()

    async def __call__(self, tree, *command):
        self.commands.append(command)
        if "--max-parents=0" in command:
            self.is_walking.set()
            await self.may_walk.wait()
        return await git_output(tree, *command)

    @property
    def walks(self):
        return sum("--max-parents=0" in command for command in self.commands)


@pytest.fixture
def git(monkeypatch):
    spy = Git()
    spy.may_walk.set()
    monkeypatch.setattr(roots, "git_output", spy)
    monkeypatch.setattr(repository, "ROOT_COMMITS", roots.RootCommits())
    monkeypatch.setattr(repository, "LIMIT_S", 60.0)
    return spy


@pytest.fixture
def long(tmp_path):
    return Repo(make_history(tmp_path / "long", LONG))


def true_root(repo):
    return repo.git("rev-list", "--first-parent", "HEAD").split()[-1]


async def root_of(repo):
    return (await inspect_worktree(repo.cwd)).repo


async def test_history_is_walked_once_for_new_commits_branches_and_worktrees(git, long, tmp_path):
    root = true_root(long)
    assert await root_of(long) == root
    git.commands.clear()
    assert (await root_of(long), git.commands) == (root, [])
    long.commit(1, "ann")
    assert await root_of(long) == root
    long.git("commit", "--amend", "--allow-empty", "-m", "amended")
    assert await root_of(long) == root
    long.git("checkout", "-b", "older", "HEAD~150")
    long.commit(2, "ann")
    assert await root_of(long) == root
    assert await root_of(long.worktree(tmp_path / "second", "second")) == root
    assert git.walks == 0


@pytest.mark.parametrize("how", ["new clone", "orphan branch", "rewritten", "merged into another history"])
async def test_replaced_history_gets_its_own_root(git, long, tmp_path, how):
    before = await root_of(long)
    other = make_history(tmp_path / "other", LONG, "bob")
    if how == "new clone":
        shutil.rmtree(long.folder)
        Repo(other).git("clone", str(other), long.cwd)
    elif how == "orphan branch":
        long.git("checkout", "--orphan", "fresh")
        long.commit(1, "ann")
    else:
        old_head = long.head
        long.git("fetch", str(other), "main")
        long.git("reset", "--hard", "FETCH_HEAD")
        if how != "rewritten":  # the cached commit is then an ancestor, but not through first parents
            long.git("merge", "--allow-unrelated-histories", "-s", "ours", "-m", "merge", old_head)
    assert await root_of(long) == true_root(long) != before


async def test_shallow_clone_has_a_root_only_when_fully_deepened(git, long, tmp_path):
    long.git("clone", "--depth", "3", f"file://{long.cwd}", str(tmp_path / "clone"))
    clone = Repo(tmp_path / "clone")
    assert await root_of(clone) == ""
    with pytest.raises(GitError):  # as if it had become shallow after that was checked
        await repository.ROOT_COMMITS.find(clone.cwd, clone.head)
    clone.git("fetch", "--deepen", "10")
    assert await root_of(clone) == ""
    clone.git("fetch", "--unshallow")
    assert await root_of(clone) == true_root(long)


async def test_grafts_and_replacements_do_not_change_the_root(git, long):
    root, cut = true_root(long), long.git("rev-parse", "HEAD~5")
    long.git("replace", "--graft", "HEAD~3")
    (long.folder / ".git/info").mkdir(exist_ok=True)
    (long.folder / ".git/info/grafts").write_text(f"{cut}\n")
    assert await root_of(long) == root


async def test_least_recently_used_commit_is_forgotten(git, tmp_path, monkeypatch):
    monkeypatch.setattr(roots, "CAPACITY", 2)
    first, second, third = (Repo(make_history(tmp_path / name, 1, name)) for name in "abc")
    for repo in (first, second, first, third):
        await root_of(repo)
    git.commands.clear()
    assert (await root_of(first), git.commands) == (first.head, [])
    assert await root_of(second) == second.head
    assert git.commands


async def test_walk_outlives_its_callers_and_is_shared(git, long, nursery):
    git.may_walk = trio.Event()
    found, results = trio.open_memory_channel(1)
    nursery.start_soon(repository.ROOT_COMMITS.serve, found.send)
    for _ in range(2):
        async with trio.open_nursery() as callers:
            callers.start_soon(root_of, long)
            callers.start_soon(root_of, long)
            await git.is_walking.wait()
            callers.cancel_scope.cancel()
    git.may_walk.set()
    assert await results.receive() == long.cwd
    assert (await root_of(long), git.walks) == (true_root(long), 1)


async def test_failed_walk_is_an_error_and_is_not_cached(git, long, nursery, monkeypatch):
    git.may_walk = trio.Event()
    found, _results = trio.open_memory_channel(1)
    nursery.start_soon(repository.ROOT_COMMITS.serve, found.send)
    monkeypatch.setattr(roots, "WALK_LIMIT_S", 0.05)
    with pytest.raises(GitError):
        await root_of(long)
    monkeypatch.setattr(roots, "WALK_LIMIT_S", 60.0)
    git.may_walk.set()
    assert await root_of(long) == true_root(long)
