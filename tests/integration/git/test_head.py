"""HEAD is read without git in the usual case, and always agrees with real git."""

import os
import shutil

import pytest
import trio

from fleettrio.daemon.git import repository
from fleettrio.daemon.git.command import GitError
from fleettrio.daemon.git.head import read_head
from fleettrio.daemon.git.repository import compare_worktree, inspect_worktree, mentioned_paths, take_snapshot
from tests.support.repositories import Repo


@pytest.fixture
def launches(monkeypatch):
    """Record the processes that fleettrio starts."""
    started, run = [], trio.run_process

    async def spy(command, **options):
        started.append(command)
        return await run(command, **options)

    monkeypatch.setattr(trio, "run_process", spy)
    monkeypatch.setattr(repository, "LIMIT_S", 60.0)
    return started


@pytest.fixture
async def repo(tmp_path, launches):
    """A repository whose HEAD git has confirmed."""
    repo = Repo.new(tmp_path / "work", a_rs="one\n")
    await inspect_worktree(repo.cwd)
    return repo


async def assert_agrees_with_git(repo):
    snapshot = await take_snapshot(repo.cwd, [], mentioned_paths("Use v1.2 and/or later, e.g. today."))
    root, branch = repo.git("rev-list", "--max-parents=0", "HEAD"), repo.git("branch", "--show-current")
    assert (snapshot.head, snapshot.repo, snapshot.branch) == (repo.head, root, branch)
    assert (await compare_worktree(repo.cwd, snapshot.causal(repo.head))).head == repo.head


@pytest.mark.parametrize("layout", ["plain", "linked", "separate", "sha256"])
async def test_every_change_is_seen_and_an_unchanged_head_runs_no_git(repo, tmp_path, launches, layout):
    if layout == "linked":
        repo = repo.worktree(tmp_path / "linked", "linked")
    elif layout == "separate":
        repo.git("init", "--separate-git-dir", str(tmp_path / "store"))
    elif layout == "sha256":
        shutil.rmtree(repo.folder / ".git")
        repo.git("init", "--object-format=sha256")
    for command in (
        "commit --allow-empty -m first",
        "commit --allow-empty -m second",
        "commit --allow-empty --amend -m amended",
        "checkout -b topic/one-more",
        "pack-refs --all",
        "commit --allow-empty -m loose-over-packed",
        "checkout -b topic/one",
        "pack-refs --all",
        "reset --hard HEAD~",
        "gc",
        "branch -m renamed",
        "checkout --detach",
        "commit --allow-empty -m detached",
        "checkout topic/one-more",
    ):
        repo.git(*command.split())
        await assert_agrees_with_git(repo)
        launches.clear()
        await assert_agrees_with_git(repo)
        assert launches == [], command


@pytest.mark.parametrize("index", ["plain", "split", "without checksum"])
async def test_mentioned_files_follow_the_index(repo, launches, index):
    async def mentioned():
        return (await take_snapshot(repo.cwd, [], ["a.rs", "b.rs"])).paths

    repo.write(1, b_rs="two\n")
    if index == "split":
        repo.git("update-index", "--split-index")
    for command, paths in (("status", ("a.rs",)), ("add b.rs", ("a.rs", "b.rs")), ("rm --cached a.rs", ("b.rs",))):
        repo.git(*command.split())
        if index == "without checksum":
            file = repo.folder / ".git/index"
            file.write_bytes(file.read_bytes()[:-20] + bytes(20))
        assert await mentioned() == paths
        launches.clear()
        assert await mentioned() == paths
        assert len(launches) == (index == "without checksum")


async def test_replaced_repository_is_seen(repo):
    shutil.rmtree(repo.folder)
    assert await inspect_worktree(repo.cwd) is None
    Repo.new(repo.folder)
    assert await inspect_worktree(repo.cwd) is None
    repo.commit(1, "bob", b_rs="two\n")
    await assert_agrees_with_git(repo)


async def test_clone_that_becomes_shallow_is_seen(repo, tmp_path):
    repo.commit(1, "ann")
    repo.git("clone", f"file://{repo.cwd}", str(tmp_path / "clone"))
    clone = Repo(tmp_path / "clone")
    assert not (await inspect_worktree(clone.cwd)).is_shallow
    clone.git("fetch", "--depth", "1")
    assert (await inspect_worktree(clone.cwd)).is_shallow


@pytest.mark.parametrize("how", ["chain", "symlink", "large packed-refs"])
async def test_unusual_head_is_left_to_git(repo, how, monkeypatch):
    if how == "chain":
        repo.git("symbolic-ref", "refs/heads/alias", "refs/heads/main")
        repo.git("symbolic-ref", "HEAD", "refs/heads/alias")
    elif how == "symlink":
        repo.git("-c", "core.preferSymlinkRefs=true", "checkout", "-b", "other")
    else:
        monkeypatch.setattr("fleettrio.daemon.git.files.MAX_BYTES", 50)
    for minute in (1, 2):
        repo.commit(minute, "ann")
        repo.git("pack-refs", "--all")
        assert read_head(repo.cwd) is None
        await assert_agrees_with_git(repo)


async def test_repository_that_git_no_longer_accepts_is_an_error(repo):
    repo.git("config", "core.repositoryFormatVersion", "99")
    for _ in range(2):
        with pytest.raises(GitError):
            await inspect_worktree(repo.cwd)


async def test_changed_permissions_are_checked_by_git(repo, launches):
    launches.clear()
    (repo.folder / ".git").chmod(0o711)
    await assert_agrees_with_git(repo)
    assert len(launches) == 1


def test_pipe_in_place_of_head_is_not_opened(tmp_path):
    repo = Repo.new(tmp_path / "work")
    (repo.folder / ".git/HEAD").unlink()
    os.mkfifo(repo.folder / ".git/HEAD")
    assert read_head(repo.cwd) is None
