"""Per-agent worktrees in a real repository. Removing one never loses work."""

from __future__ import annotations

import pytest

from fleettrio.launch.errors import LaunchError
from fleettrio.launch.worktree import make_worktree, remove_worktree
from tests.integration.launch.conftest import LaunchHost, git


async def test_worktree_has_its_own_branch_and_the_requested_directory(host: LaunchHost) -> None:
    repository = host.repository()
    worktree = await make_worktree(repository / "src", host.work / "trees", "w-1", host.env)
    assert (worktree.cwd / "a.txt").read_text() == "a\n"
    assert worktree.cwd == worktree.path / "src"
    assert git(worktree.path, "branch", "--show-current") == worktree.branch == "fleettrio/w-1"
    assert git(repository, "branch", "--show-current") == "main"


async def test_clean_worktree_is_removed_with_its_branch(host: LaunchHost) -> None:
    repository = host.repository()
    worktree = await make_worktree(repository, host.work / "trees", "w-1", host.env)
    assert await remove_worktree(worktree.path, host.env) == ""
    assert not worktree.path.exists()
    assert git(repository, "branch", "--format=%(refname:short)") == "main"
    assert await remove_worktree(worktree.path, host.env) == ""


async def test_worktree_with_uncommitted_changes_is_kept_and_reported(host: LaunchHost) -> None:
    worktree = await make_worktree(host.repository(), host.work / "trees", "w-1", host.env)
    (worktree.path / "new.txt").write_text("work")
    note = await remove_worktree(worktree.path, host.env)
    assert note.endswith(str(worktree.path)), "a failed removal would append git's error"
    assert (worktree.path / "new.txt").read_text() == "work"


async def test_commits_stay_on_their_branch(host: LaunchHost) -> None:
    repository = host.repository()
    worktree = await make_worktree(repository, host.work / "trees", "w-1", host.env)
    (worktree.path / "new.txt").write_text("work")
    git(worktree.path, "add", ".")
    git(worktree.path, "commit", "-q", "-m", "work")
    assert "fleettrio/w-1" in await remove_worktree(worktree.path, host.env)
    assert not worktree.path.exists()
    assert git(repository, "show", "fleettrio/w-1:new.txt") == "work"


async def test_repository_hooks_do_not_run(host: LaunchHost) -> None:
    repository = host.repository()
    hook = repository / ".git" / "hooks" / "post-checkout"
    hook.parent.mkdir(exist_ok=True)
    hook.write_text(f"#!/bin/sh\ntouch {host.work}/hooked\n")
    hook.chmod(0o755)
    await make_worktree(repository, host.work / "trees", "w-1", host.env)
    assert not (host.work / "hooked").exists()


async def test_directory_outside_a_repository_is_an_error(host: LaunchHost) -> None:
    with pytest.raises(LaunchError, match="not a git repository") as caught:
        await make_worktree(host.work, host.work / "trees", "w-1", host.env)
    assert caught.value.reason == "worktree"
