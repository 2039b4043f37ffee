"""Private git worktrees for spawned agents, each on its own branch.

Worktrees are created under the state directory. Next to the repository they would clutter the user's files and might
fall outside the profile's roots.

Invariants:

1. A worktree is removed only if nothing of value exists only there (`git.unsaved`, `launch.disposable`), and its branch
   only if another branch or tag has all its commits. Commits that only their reflogs lead to are first saved as refs.
   If in doubt, both are kept. One that began at a requester's commit, or was ever fetched, stays until all is fetched.
2. A failed creation leaves the repository as it was.
3. Only creation runs the repository's filters, and not for a requester's commit, whose attributes would choose them.
   Afterwards git runs no configured program (`git.command`), and only on the git directory that was recorded at
   creation, outside the agent's reach. Without such a record, as after an upgrade, the links between the worktree and
   its git directory must agree, and no ref is created.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec
import trio

from fleettrio._util.environment import without_secrets
from fleettrio._util.git import GIT_OPTIONS, OTHER_OWNER, find_worktree_root, is_owner_refused, without_programs
from fleettrio._util.processes import environment_of, working_in
from fleettrio.daemon.git.command import GitError
from fleettrio.daemon.git.unsaved import Checkout, linked_git_dir, read_link, unsaved_work
from fleettrio.daemon.launch.disposable import without_disposable
from fleettrio.daemon.launch.errors import LaunchError
from fleettrio.schema.spawns import BRANCH_PREFIX
from fleettrio.wire.bodies import StartPoint
from fleettrio.wire.causal import is_object_id, is_tree_path

__all__ = (
    "Worktree",
    "base_of",
    "check_source",
    "find_worktree",
    "make_worktree",
    "record_fetched",
    "remove_worktree",
    "run_git",
)

LIMIT_S = 60.0
"""Timeout for a checkout, an inspection or a removal. Each is slow in a large repository."""
EXIT_LIMIT_S = 3.0
"""Timeout for the agent's last processes to exit, after which its worktree is kept. A waiting hook takes up to 2 s."""
SAVED_PREFIX = "refs/fleettrio/"
_AGENT_MARKS = frozenset({"FLEETTRIO_NAME", "FLEETTRIO_MSG_ID"})
_TICK_S = 0.02
"""More than one tick of the clock that stamps files."""
_BASE, _FETCHED = ".base", ".fetched"
_MAX_NAMES, _MAX_NAME_LENGTH = 3, 40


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
        return _ref_anchor(self.git_dir, self.path.name)


def _ref_anchor(git_dir: Path, name: str) -> Path:
    return git_dir.parent.parent / "refs" / "heads" / f"{BRANCH_PREFIX}{name}.mounted.lock"


def _record_of(path: Path, suffix: str = "") -> Path:
    """Return the file that names the git directory of the worktree `path`, or else one of its commits."""
    return path.parent.with_name(f"{path.parent.name}-git") / f"{path.name}{suffix}"


def base_of(path: Path) -> str:
    """Return the commit at which a worktree was created, or "" if that was not recorded."""
    return _recorded_commit(path, _BASE)


def record_fetched(path: Path, commit: str) -> None:
    """Record that a worktree's requester has this commit. Raises `OSError`."""
    _record_of(path).parent.mkdir(mode=0o700, exist_ok=True)
    _record_of(path, _FETCHED).write_text(commit)


def _recorded_commit(path: Path, suffix: str) -> str:
    with contextlib.suppress(OSError, ValueError):
        if is_object_id(commit := _record_of(path, suffix).read_text()):
            return commit
    return ""


def _trusted_git_dir(path: Path) -> Path | None:
    """Return the git directory of an agent's worktree, or None if the link to it has been changed."""
    git_dir, record = linked_git_dir(path), _record_of(path)
    return git_dir if not record.exists() or read_link(record) == git_dir else None


def find_worktree(path: Path, cwd: Path) -> Worktree:
    """Return an agent's existing worktree. Raises `LaunchError` if its link to the repository cannot be trusted."""
    git_dir = _trusted_git_dir(path)
    if git_dir is None:
        raise LaunchError("worktree", f"{path} is no longer linked to the repository that it was created from")
    return Worktree(path, BRANCH_PREFIX + path.name, cwd, git_dir)


# --- creation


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
    env = await _without_programs(top, env, filters=bool(start))
    if await trio.Path(path).exists():
        raise LaunchError("worktree", f"{path} already exists; spawn the agent again")
    await trio.Path(parent).mkdir(mode=0o700, parents=True, exist_ok=True)
    try:
        # The branch is created last, so that a failure leaves none.
        await run_git(top, env, "worktree", "add", "--quiet", "--detach", "--no-checkout", str(path), commit)
        env = await _without_programs(path, env, filters=bool(start))  # `includeIf` can add settings for this path
        await run_git(path, env, "reset", "--quiet", "--hard", "--no-recurse-submodules")
        git_dir = linked_git_dir(path)
        if git_dir is None:
            raise LaunchError("worktree", f"cannot find the git directory of {path}")
        if not await trio.Path(path / inner).is_dir():  # as in a sparse checkout
            raise _not_checked_out(folder)
        record = _record_of(path)
        record.parent.mkdir(mode=0o700, exist_ok=True)
        record.write_bytes(os.fsencode(git_dir))
        _record_of(path, _BASE).write_text(await run_git(path, env, "rev-parse", "HEAD"))
        if start:
            record_fetched(path, commit)
        await trio.sleep(_TICK_S)
        os.utime(git_dir / "index")  # now newer than every file, so the timestamps in it can be relied on
        await run_git(path, env, "branch", "--no-track", branch)
    except BaseException:
        with trio.CancelScope(shield=True), contextlib.suppress(LaunchError):
            await trio.to_thread.run_sync(shutil.rmtree, path, True)  # no agent has run in it
            _forget(path)
            await run_git(top, env, "worktree", "remove", "--force", "--force", str(path))
        raise
    await run_git(path, env, "symbolic-ref", "HEAD", f"refs/heads/{branch}")
    return Worktree(path, branch, path / inner, git_dir)


async def _without_programs(folder: Path, env: Mapping[str, str], *, filters: bool) -> dict[str, str]:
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
    if find_worktree_root(str(folder)) != str(path) or _trusted_git_dir(path) is None:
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


# --- removal


async def remove_worktree(path: Path, *, discard_ignored: bool = False) -> str:
    """Remove a worktree unless work would be lost. Return what was kept or removed and why, or "" if there is none.

    The note contains file names, so sanitise it before display. Calls must not overlap, or two branches could each be
    deleted because the other has its commits.
    """
    if not await trio.Path(path).is_dir():
        was_recorded = _record_of(path).exists()
        _forget(path)
        return f"the worktree no longer exists; its branch {BRANCH_PREFIX}{path.name} was kept" if was_recorded else ""
    git_dir = _trusted_git_dir(path)
    if git_dir is None:
        return _kept("its link to the repository has been changed, so git is not safe to run in it", path)
    worktree, shared = Checkout(path, git_dir), Checkout(git_dir.parent.parent, git_dir.parent.parent)
    try:
        with trio.fail_after(LIMIT_S):
            if pids := await _agent_processes(path):
                return _kept(f"the agent's process {pids[0]} is still running in it", path)
            _remove_file(_ref_anchor(git_dir, path.name))
            fetched, found = _recorded_commit(path, _FETCHED), await unsaved_work(worktree)
            work = await without_disposable(worktree, found, fetched, discard_ignored=discard_ignored)
            head, current = (await worktree.git("rev-parse", "HEAD", "--symbolic-full-name", "HEAD")).split()
            abandoned = await _abandoned_commits(worktree, shared, head)
            if (head in abandoned and not fetched) or (abandoned and not _record_of(path).exists()):
                work["commits that are on no branch"] = [commit[:12] for commit in abandoned]
            if work:
                kinds = (f"{kind} ({_some(names)})" if names else kind for kind, names in work.items())
                return _kept(f"it has {', '.join(kinds)}", path)
            for commit in abandoned:
                await shared.git("update-ref", f"{SAVED_PREFIX}{path.name}/{commit[:12]}", commit)
    except (GitError, OSError, ValueError, RecursionError, trio.TooSlowError) as error:
        return _kept(f"it could not be checked for unsaved work ({str(error) or 'timed out'})", path)
    try:
        with trio.fail_after(LIMIT_S):
            # Without --force, git would run `git status`, and refuse a worktree that has submodules.
            await shared.git("worktree", "remove", "--force", str(path))
    except (GitError, trio.TooSlowError) as error:
        return f"worktree {path.name} has no unsaved work, but its removal failed ({str(error) or 'timed out'}): {path}"
    was_fetched = fetched not in ("", base_of(path))
    _forget(path)
    own = BRANCH_PREFIX + path.name
    dropped = await _drop_branch(shared, own)
    why = "its work was fetched" if was_fetched else "no unsaved work" if found else "no unsaved or ignored files"
    notes = [f"worktree removed ({why})", "" if fetched and current == f"refs/heads/{own}" else dropped]
    if current.startswith("refs/heads/") and current != f"refs/heads/{own}":
        notes.insert(1, f"the agent's work is on the branch {current.removeprefix('refs/heads/')}")
    if abandoned:
        notes.append(f"commits that the agent amended or abandoned are saved under {SAVED_PREFIX}{path.name}/")
    return "; ".join(filter(None, notes))


def _kept(reason: str, path: Path) -> str:
    """Put the name and the reason first, because some displays and receipts shorten the note."""
    return f"worktree {path.name} kept because {reason}: {path}"


def _some(names: Sequence[str]) -> str:
    shown = [name if len(name) <= _MAX_NAME_LENGTH else f"…{name[-_MAX_NAME_LENGTH:]}" for name in names[:_MAX_NAMES]]
    return ", ".join(shown) + (f" and {len(names) - _MAX_NAMES} more" if len(names) > _MAX_NAMES else "")


async def _agent_processes(path: Path) -> list[int]:
    """Return the agent's processes that still run in the worktree, such as a command that outlasts `stop`."""

    def find() -> list[int]:
        return [pid for pid in working_in(os.path.realpath(path)) if _AGENT_MARKS & environment_of(pid).keys()]

    deadline = trio.current_time() + EXIT_LIMIT_S
    while True:
        pids = await trio.to_thread.run_sync(find, abandon_on_cancel=True)
        if not pids or trio.current_time() >= deadline:
            return pids
        await trio.sleep(EXIT_LIMIT_S / 10)


async def _abandoned_commits(worktree: Checkout, shared: Checkout, head: str) -> list[str]:
    """Return `head` if no lasting ref has it, and the newest such commits in the reflogs of the worktree and branch."""
    branch = f"refs/heads/{BRANCH_PREFIX}{worktree.tree.name}"
    visited = await worktree.git("rev-list", "--ignore-missing", "--walk-reflogs", "HEAD", branch, "--")
    visited += await worktree.git("rev-parse", "--quiet", "--verify", "ORIG_HEAD^{commit}", codes=(0, 1))
    lasting = ("--branches", "--tags", "--remotes", f"--glob={SAVED_PREFIX}*")
    listed = await shared.git("rev-list", "--parents", "--stdin", "--not", *lasting, lines=(head, *visited.split()))
    commits = [line.split() for line in listed.splitlines()]
    parents = {parent for _, *own in commits for parent in own} - {head}
    return [commit for commit, *_ in commits if commit not in parents]


async def _drop_branch(shared: Checkout, branch: str) -> str:
    """Delete `branch` if another branch, a tag or a checkout has all of its commits. Return a note on the result."""
    ref = f"refs/heads/{branch}"
    with contextlib.suppress(GitError), trio.move_on_after(LIMIT_S):
        tip = (await shared.git("rev-parse", "--quiet", "--verify", ref, codes=(0, 1))).strip()
        if not tip:
            return ""
        direct = "--format=%(if)%(symref)%(then)%(else)%(refname)%(end)"
        others = await shared.git("for-each-ref", "--contains", tip, direct, "refs/heads", "refs/tags", "refs/remotes")
        checkouts = await shared.git("worktree", "list", "--porcelain")
        if not set(others.split()) - {ref} and f"\nHEAD {tip}\ndetached\n" not in checkouts:
            return f"commits kept on the branch {branch}"
        await shared.git("branch", "--quiet", "-D", branch)
        return f"branch {branch} deleted (no commits of its own)"
    return f"branch {branch} kept because it could not be deleted"


def _forget(path: Path) -> None:
    for suffix in (_BASE, _FETCHED, ""):
        _remove_file(_record_of(path, suffix))
    with contextlib.suppress(OSError):
        _record_of(path).parent.rmdir()


def _remove_file(file: Path) -> None:
    with contextlib.suppress(OSError):
        file.unlink()
