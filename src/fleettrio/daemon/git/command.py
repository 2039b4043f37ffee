"""Running git safely on a repository that anyone may have configured.

git takes no locks, runs no hooks, filters, file system monitors or signature programs, makes no network requests, and
reads only the repository's own configuration. The user's decides only whether another user's repository is trusted. The
caller sets the timeout; on cancellation, git is killed immediately.
"""

import os
import subprocess

import trio

from fleettrio.git.safety import GIT_OPTIONS, OTHER_OWNER, git_environment, is_owner_refused, without_programs

_WRITING = frozenset({"branch", "update-ref", "worktree"})
"""The commands in use that can run a hook."""


class GitError(Exception):
    """A worktree could not be inspected. The message names no path, because other hosts may see it."""


async def git_output(tree: str, *command: str) -> str:
    """Return the standard output of a git command. Raises `GitError` if it fails."""
    return (await run_git(tree, *command)).stdout.decode("utf-8", "replace")


async def run_git(
    tree: str, *command: str, codes: tuple[int, ...] = (0,), git_dir: str = "", data: bytes = b""
) -> subprocess.CompletedProcess[bytes]:
    """Run a git command in `tree`, with `data` as its input. Raises `GitError` unless it exits with one of `codes`.

    With `git_dir`, git does not look for the repository. Use no command that reads or writes the files in `tree`,
    because those run filters.
    """
    result = await _run(tree, command, git_dir, data)
    if not git_dir and is_owner_refused(result.returncode, result.stderr):
        # Let git apply the user's `safe.directory` entries. With --git-dir, it does not check the owner again.
        trusted = await _run(tree, ("rev-parse", "--absolute-git-dir"), user_config=True)
        if trusted.returncode:
            is_refused = is_owner_refused(trusted.returncode, trusted.stderr)
            raise GitError(OTHER_OWNER if is_refused else f"git rev-parse exited with code {trusted.returncode}")
        result = await _run(tree, command, os.fsdecode(trusted.stdout).removesuffix("\n"), data)
    if result.returncode not in codes:
        raise GitError(f"git {command[0]} exited with code {result.returncode}")
    return result


async def _run(
    tree: str, command: tuple[str, ...], git_dir: str = "", data: bytes = b"", *, user_config: bool = False
) -> subprocess.CompletedProcess[bytes]:
    location = (f"--git-dir={git_dir}", "--work-tree=.") if git_dir else ()
    env = git_environment(tree, user_config=user_config)
    if command[0] in _WRITING:
        listed = await _run(tree, ("config", "-z", "--name-only", "--list"), git_dir)
        env = without_programs(env, os.fsdecode(listed.stdout).split("\0"))
    try:
        return await trio.run_process(
            ["git", "-C", tree, *location, *GIT_OPTIONS, *command],
            stdin=data or subprocess.DEVNULL,
            capture_stdout=True,
            capture_stderr=True,
            check=False,
            env=env,
            deliver_cancel=_kill,
        )
    except OSError as error:
        raise GitError(f"cannot run git: {error.strerror}") from None


async def _kill(process: trio.Process) -> None:
    process.kill()
