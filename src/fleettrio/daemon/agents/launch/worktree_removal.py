"""Remove the worktree of an agent that has stopped.

Invariants:

1. A worktree is removed only if nothing of value exists only there (`git.unsaved`, `disposable`), and its branch
   only if another branch or tag has all its commits. If in doubt, both are kept.
2. One that began at a requester's commit, or was ever fetched, stays until the host that asks for its removal has
   fetched everything, including the side work. In any other, commits that only a reflog leads to are saved as refs.
3. It is renamed before it is deleted, so it is either whole or marked as removed.
"""

import contextlib
import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import trio

from fleettrio._util.files import is_folder, remove_tree
from fleettrio._util.processes import environment_of, working_in
from fleettrio._util.transfers import FileError
from fleettrio.daemon.agents.launch import worktree_records as records
from fleettrio.daemon.agents.launch.disposable import UNFETCHED, without_disposable
from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.daemon.agents.launch.projects import note_returned
from fleettrio.daemon.agents.launch.worktree import LIMIT_S, find_worktree
from fleettrio.daemon.git.command import GitError
from fleettrio.daemon.git.unsaved import CHANGED, IGNORED, Checkout, read_link, unsaved_work
from fleettrio.git.projects.packs import opened
from fleettrio.schema.spawns import BRANCH_PREFIX

EXIT_LIMIT_S = 3.0
"""Timeout for the agent's last processes to exit, after which its worktree is kept. A waiting hook takes up to 2 s."""
SAVED_PREFIX = "refs/fleettrio/"
REMOVED = ".removed"
"""The suffix of a worktree whose files are being deleted."""
_AGENT_MARKS = frozenset({"FLEETTRIO_NAME", "FLEETTRIO_MSG_ID"})
_MAX_NAMES = 3
_MAX_NAME_LENGTH = 40


async def remove_worktree(path: Path, host: str = "", *, discard_ignored: bool = False) -> str:
    """Remove a worktree unless work would be lost. Return what was kept or removed and why, or "" if there is none.

    `host` is the one that asks. The note contains file names, so sanitise it before display. Calls must not overlap, or
    two branches could each be deleted because the other has its commits.
    """
    try:
        is_present = await trio.to_thread.run_sync(is_folder, path)
    except OSError as error:
        return _kept(f"it could not be checked for unsaved work ({error})", path)
    if not is_present:
        return await _finish_removal(path)
    was_recorded = records.recorded_git_dir(path) is not None
    await trio.to_thread.run_sync(repair_worktree, path)
    git_dir = records.trusted_git_dir(path)
    if git_dir is None:
        return _kept("its link to the repository has been changed, so git is not safe to run in it", path)
    worktree = Checkout(path, git_dir)
    shared = _shared(git_dir)
    fetched = records.fetched_by(path, host)
    base = records.base_of(path)
    try:
        with trio.fail_after(LIMIT_S):
            if pids := await _agent_processes(path):
                return _kept(f"the agent's process {pids[0]} is still running in it", path)
            with contextlib.suppress(OSError, LaunchError):
                find_worktree(path, path).ref_anchor.unlink()
            found = await unsaved_work(worktree)
            work = await without_disposable(worktree, found, fetched, discard_ignored=discard_ignored)
            head, current = (await worktree.git("rev-parse", "HEAD", "--symbolic-full-name", "HEAD")).split()
            abandoned = [] if fetched else await _abandoned_commits(worktree, shared, head)
            if head in abandoned or (abandoned and not was_recorded):
                work["commits that are on no branch"] = [commit[:12] for commit in abandoned]
            if work:
                return _keep_for(work, path, is_fetched=bool(fetched))
            for commit in abandoned:
                await shared.git("update-ref", f"{SAVED_PREFIX}{path.name}/{commit[:12]}", commit)
    except (GitError, OSError, ValueError, RecursionError, trio.TooSlowError) as error:
        return _kept(f"it could not be checked for unsaved work ({str(error) or 'timed out'})", path)
    if fetched and shared.git_dir.parent.parent == path.parent.with_name("projects"):
        note_returned(shared.git_dir, [head, base, *fetched])
    if problem := await _delete(path, git_dir):
        return problem
    was_fetched = fetched not in ([], [base])
    why = "its work was fetched" if was_fetched else "no unsaved work" if found else "no unsaved or ignored files"
    dropped = await _drop_branch(shared, BRANCH_PREFIX + path.name)
    notes = [] if fetched else _whereabouts(path.name, current, dropped, has_saved=bool(abandoned))
    return "; ".join(filter(None, [f"worktree removed ({why})", *notes]))


async def _finish_removal(path: Path) -> str:
    """Clear up after a worktree whose folder is gone, and return the note about it."""
    git_dir = records.recorded_git_dir(path)
    if await trio.Path(f"{path}{REMOVED}").is_dir():
        return await _delete(path, git_dir) or "worktree removed (its removal was interrupted)"
    records.forget(path)
    return f"the worktree no longer exists; its branch {BRANCH_PREFIX}{path.name} was kept" if git_dir else ""


def _keep_for(work: Mapping[str, list[str]], path: Path, *, is_fetched: bool) -> str:
    """Record whether a worktree has work to fetch, and return the note that names the work for which it is kept."""
    if UNFETCHED in work or (CHANGED in work and not is_fetched):
        with contextlib.suppress(OSError):
            records.record_unfetched(path)
    kinds = (f"{kind} ({_some(names)})" if names else kind for kind, names in work.items())
    remedy = ", which `stop --discard-ignored` deletes" if set(work) == {IGNORED} else ""
    return _kept(f"it has {', '.join(kinds)}{remedy}", path)


def _whereabouts(name: str, current: str, dropped: str, *, has_saved: bool) -> Iterator[str]:
    """Say where the commits of a removed worktree are. `current` is the ref that it had checked out."""
    if current.startswith("refs/heads/") and current != f"refs/heads/{BRANCH_PREFIX}{name}":
        yield f"the agent's work is on the branch {current.removeprefix('refs/heads/')}"
    yield dropped
    if has_saved:
        yield f"commits that the agent amended or abandoned are saved under {SAVED_PREFIX}{name}/"


def repair_worktree(path: Path) -> None:
    """Give a worktree that has lost its `.git` file that link and its missing tracked files again. Blocks.

    Release 0.4.0 left it like that if its removal was interrupted. A fetch must not take the gaps for the agent's work.
    """
    git_dir = records.recorded_git_dir(path)
    link = path / ".git"
    if git_dir is None or os.path.lexists(link) or not git_dir.is_dir():
        return
    try:
        link.write_bytes(b"gitdir: %b\n" % os.fsencode(git_dir))
        with opened(path, confined=True) as repo:
            missing = repo.git("ls-files", "-z", "--deleted")
            repo.git("checkout-index", "-z", "--stdin", data=missing)
    except FileError, OSError:
        with contextlib.suppress(OSError):
            link.unlink()


async def _delete(path: Path, git_dir: Path | None) -> str:
    """Delete a worktree that holds no work, or continue to. Return a note if that fails."""
    rest = Path(f"{path}{REMOVED}")
    try:
        with contextlib.suppress(FileNotFoundError):
            await trio.Path(path).rename(rest)
        if git_dir and read_link(git_dir / "gitdir") == Path(await trio.Path(path / ".git").resolve()):
            with trio.fail_after(LIMIT_S):
                await _shared(git_dir).git("worktree", "remove", "--force", str(path))
        records.forget(path)
        await trio.to_thread.run_sync(remove_tree, rest, abandon_on_cancel=True)
    except (GitError, OSError, trio.TooSlowError) as error:
        problem = str(error) or "timed out"
        return f"worktree {path.name} has no unsaved work, but `fleettrio prune` must finish its removal: {problem}"
    return ""


def _shared(git_dir: Path) -> Checkout:
    return Checkout(git_dir.parent.parent, git_dir.parent.parent)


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
