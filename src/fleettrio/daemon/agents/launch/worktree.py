"""Private git worktrees for spawned agents, each on its own branch.

Worktrees are created under the state directory. Next to the repository they would clutter the user's files and might
fall outside the profile's roots.

Invariants:

1. A failed creation leaves the repository as it was.
2. Only creation runs the repository's filters, and not for a requester's commit, whose attributes would choose them.
   Afterwards git runs no configured program (`git.command`), and only on the git directory that was recorded at
   creation, outside the agent's reach. Without such a record, as after an upgrade, the links between the worktree and
   its git directory must agree, and no ref is created.
"""

import contextlib
import os
import shutil
import signal
from collections.abc import Mapping
from pathlib import Path

import msgspec
import trio

from fleettrio._util.environment import without_secrets
from fleettrio.daemon.agents.launch import worktree_records as records
from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.daemon.git.unsaved import linked_git_dir
from fleettrio.git.safety import GIT_OPTIONS, OTHER_OWNER, find_worktree_root, is_owner_refused, without_programs
from fleettrio.schema.spawns import BRANCH_PREFIX
from fleettrio.wire.bodies import StartPoint
from fleettrio.wire.tree_paths import is_tree_path

LIMIT_S = 60.0
"""Timeout for a checkout, an inspection or a removal. Each is slow in a large repository."""
_TICK_S = 0.02
"""More than one tick of the clock that stamps files."""


class Worktree(msgspec.Struct, frozen=True):
    """A worktree created for an agent."""

    path: Path
    branch: str
    cwd: Path
    """The directory in the worktree that corresponds to the requested directory in the repository."""
    git_dir: Path

    @property
    def ref_anchor(self) -> Path:
        """A file that git ignores, and that keeps `git gc` from deleting the branch's folder while it is mounted."""
        return self.git_dir.parent.parent / "refs" / "heads" / f"{self.branch}.mounted.lock"


def find_worktree(path: Path, cwd: Path) -> Worktree:
    """Return an agent's existing worktree. Raises `LaunchError` if its link to the repository cannot be trusted."""
    git_dir = records.trusted_git_dir(path)
    if git_dir is None:
        raise LaunchError("worktree", f"{path} is no longer linked to the repository that it was created from")
    return Worktree(path, BRANCH_PREFIX + path.name, cwd, git_dir)


async def make_worktree(
    folder: Path, parent: Path, name: str, env: Mapping[str, str], start: StartPoint | None = None
) -> Worktree:
    """Create the worktree `parent/name` for the repository that contains `folder`, on a branch from `start` or HEAD.

    Raises `LaunchError`. After cancellation, call `remove_worktree` to clean up.
    """
    path, branch = parent / name, BRANCH_PREFIX + name
    check_source(folder, Path(await trio.Path(parent).resolve()))
    top = Path(await run_git(folder, env, "rev-parse", "--show-toplevel"))
    if not folder.is_relative_to(top):
        raise LaunchError("worktree", f"{folder} is outside its repository's working tree, {top}")
    inner, commit = folder.relative_to(top), start.commit if start else "HEAD"
    if start and not inner.parts and is_tree_path(start.folder):
        inner = Path(start.folder)
    if inner.parts and not await run_git(top, env, "--literal-pathspecs", "ls-tree", commit, "--", f"{inner}/"):
        raise _not_checked_out(top / inner)
    env = await disable_programs(top, env, filters=bool(start))
    if clash := await run_git(top, env, "branch", "--list", "--format=%(refname:lstrip=2)", BRANCH_PREFIX.rstrip("/")):
        raise LaunchError("worktree", f"{top} has a branch {clash}, so it cannot have {branch}; rename that branch")
    if await trio.Path(path).exists():
        raise LaunchError("worktree", f"{path} already exists; spawn the agent again")
    await trio.Path(parent).mkdir(mode=0o700, parents=True, exist_ok=True)
    try:
        # The branch is created last, so that a failure leaves none.
        await run_git(top, env, "worktree", "add", "--quiet", "--detach", "--no-checkout", str(path), commit)
        env = await disable_programs(path, env, filters=bool(start))  # `includeIf` can add settings for this path
        await run_git(path, env, "reset", "--quiet", "--hard", "--no-recurse-submodules")
        git_dir = linked_git_dir(path)
        if git_dir is None:
            raise LaunchError("worktree", f"cannot find the git directory of {path}")
        if not await trio.Path(path / inner).is_dir():  # as in a sparse checkout
            raise _not_checked_out(folder)
        records.record_creation(path, git_dir, await run_git(path, env, "rev-parse", "HEAD"))
        if start:
            records.require_fetch(path)
        await trio.sleep(_TICK_S)
        os.utime(git_dir / "index")  # now newer than every file, so the timestamps in it can be relied on
        await run_git(path, env, "branch", "--no-track", branch)
    except BaseException:
        with trio.CancelScope(shield=True), contextlib.suppress(LaunchError):
            await trio.to_thread.run_sync(shutil.rmtree, path, True)  # no agent has run in it
            records.forget(path)
            await run_git(top, env, "worktree", "remove", "--force", "--force", str(path))
        raise
    await run_git(path, env, "symbolic-ref", "HEAD", f"refs/heads/{branch}")
    return Worktree(path, branch, path / inner, git_dir)


async def disable_programs(folder: Path, env: Mapping[str, str], *, filters: bool) -> dict[str, str]:
    """Add the variables that disable the hooks, and optionally the filters, that are configured in `folder`."""
    keys = await run_git(folder, env, "config", "-z", "--name-only", "--list")
    return without_programs({**os.environ, **env}, keys.split("\0"), filters=filters)


def _not_checked_out(folder: Path) -> LaunchError:
    text = f"a new worktree would lack {folder}; commit a file in that folder, or choose another working directory"
    return LaunchError("cwd", text)


def check_source(folder: Path, parent: Path) -> None:
    """Refuse a repository that an agent made in its worktree, because a checkout would run its filters."""
    if folder == parent or not folder.is_relative_to(parent):
        return
    path = parent / folder.relative_to(parent).parts[0]
    if find_worktree_root(str(folder)) != str(path) or records.trusted_git_dir(path) is None:
        raise LaunchError("worktree", f"an agent may have configured the repository at {folder}; use your own checkout")


async def run_git(folder: Path, env: Mapping[str, str], *command: str) -> str:
    """Run git with the user's settings and return its output. Raises `LaunchError` with its first line of errors."""
    inherited = without_secrets({**os.environ, **env})
    git_env = {key: value for key, value in inherited.items() if key[:4] != "GIT_" or key.startswith("GIT_CONFIG_")}
    git_env |= {"GIT_TERMINAL_PROMPT": "0", "LC_ALL": "C.UTF-8"}
    name = next(word for word in command if not word.startswith("-"))
    try:
        with trio.fail_after(LIMIT_S):
            result = await trio.run_process(
                ["git", *GIT_OPTIONS, "-C", str(folder), *command],
                capture_stdout=True,
                capture_stderr=True,
                check=False,
                env=git_env,
                start_new_session=True,
                deliver_cancel=_end_group,
            )
    except trio.TooSlowError:
        raise LaunchError("worktree", f"git {name} timed out after {LIMIT_S:.0f} s") from None
    except OSError as error:
        raise LaunchError("worktree", f"cannot run git: {error.strerror}") from error
    if is_owner_refused(result.returncode, result.stderr):
        raise LaunchError("worktree", OTHER_OWNER)
    if result.returncode:
        errors = result.stderr.decode("utf-8", "replace").strip().splitlines()
        raise LaunchError("worktree", f"git {name}: {errors[0] if errors else f'exit code {result.returncode}'}")
    return result.stdout.decode("utf-8", "surrogateescape").rstrip("\n")


async def _end_group(git: trio.Process) -> None:
    """End git together with its checkout and filters, giving it time to clean up."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(git.pid, signal.SIGTERM)
        await trio.sleep(5)
        os.killpg(git.pid, signal.SIGKILL)
