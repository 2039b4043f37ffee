"""Private git worktrees for spawned agents, each on its own branch.

Worktrees are created under the state directory. Next to the repository they would clutter the user's files and might
fall outside the profile's roots. A worktree is removed with its agent unless work would be lost, in which case it is
kept and its path is reported. Commits are always kept on their branch. The repository's hooks and file system monitor
are disabled.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

import msgspec
import trio

from fleettrio.launch.errors import LaunchError

__all__ = ("Worktree", "make_worktree", "remove_worktree")

LIMIT_S = 60.0
"""Timeout for one git command. Checking out a large repository is slow."""
BRANCH_PREFIX = "fleettrio/"
_GIT = ("git", "-c", "core.hooksPath=/dev/null", "-c", "core.fsmonitor=false")


class Worktree(msgspec.Struct, frozen=True):
    """A worktree created for an agent."""

    path: Path
    branch: str
    cwd: Path
    """The directory in the worktree that corresponds to the requested directory in the repository."""


async def make_worktree(folder: Path, parent: Path, name: str, env: Mapping[str, str]) -> Worktree:
    """Create the worktree `parent/name` for the repository that contains `folder`, on a new branch from HEAD.

    Raises `LaunchError`. After cancellation, call `remove_worktree` to clean up.
    """
    top = Path(await _git(folder, env, "rev-parse", "--show-toplevel"))
    path, branch = parent / name, BRANCH_PREFIX + name
    await trio.Path(parent).mkdir(mode=0o700, parents=True, exist_ok=True)
    await _git(top, env, "worktree", "add", "--quiet", "-b", branch, str(path), "HEAD")
    return Worktree(path, branch, path / folder.relative_to(top))


async def remove_worktree(path: Path, env: Mapping[str, str]) -> str:
    """Remove a worktree if it is clean. Return a note on what was kept, or "" if nothing was.

    Uncommitted files are never deleted unless git ignores them, nor is a branch whose commits exist nowhere else.
    """
    if not await trio.Path(path).is_dir():
        return ""
    try:
        if await _git(path, env, "status", "--porcelain", "--ignore-submodules=none"):
            return f"the worktree was kept because it has uncommitted changes: {path}"
        branch = await _git(path, env, "branch", "--show-current")
        common = Path(await _git(path, env, "rev-parse", "--path-format=absolute", "--git-common-dir"))
        await _git(common, env, "worktree", "remove", str(path))
    except LaunchError as error:
        return f"could not remove the worktree {path} ({error})"
    return await _drop_branch(common, branch, env)


async def _drop_branch(common: Path, branch: str, env: Mapping[str, str]) -> str:
    """Delete `branch` if fleettrio created it and another ref contains all of its commits."""
    if not branch.startswith(BRANCH_PREFIX):
        return f"the worktree was removed; the agent's work is on the branch {branch}" if branch else ""
    tip = f"refs/heads/{branch}"
    others = await _git(common, env, "for-each-ref", "--contains", tip, "--format=%(refname)")
    if set(others.split()) - {tip}:
        await _git(common, env, "branch", "--quiet", "-D", branch)
        return ""
    return f"the worktree was removed; the agent's commits are on the branch {branch}"


async def _git(folder: Path, env: Mapping[str, str], *command: str) -> str:
    """Run a git command and return its output. Raises `LaunchError` with the first line of git's error."""
    git_env = {key: value for key, value in {**os.environ, **env}.items() if not key.startswith("GIT_")}
    git_env |= {"GIT_TERMINAL_PROMPT": "0", "LC_ALL": "C.UTF-8"}
    try:
        with trio.fail_after(LIMIT_S):
            result = await trio.run_process(
                [*_GIT, "-C", str(folder), *command], capture_stdout=True, capture_stderr=True, check=False, env=git_env
            )
    except trio.TooSlowError:
        raise LaunchError("worktree", f"git {command[0]} timed out after {LIMIT_S:.0f} s") from None
    except OSError as error:
        raise LaunchError("worktree", f"cannot run git: {error.strerror}") from error
    if result.returncode:
        errors = result.stderr.decode("utf-8", "replace").strip().splitlines()
        raise LaunchError("worktree", f"git {command[0]}: {errors[0] if errors else f'exit code {result.returncode}'}")
    return result.stdout.decode("utf-8", "surrogateescape").rstrip("\n")
