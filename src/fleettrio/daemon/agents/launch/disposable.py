"""Decide which of the things that exist only in a stopped agent's worktree may be deleted with it.

These are the changes that the last `fetch` took, well-known caches and, on request, all ignored files.
"""

import fnmatch
import os
from pathlib import Path

import trio

from fleettrio._util.transfers import FileError
from fleettrio.daemon.agents.launch.worktree_records import base_of
from fleettrio.daemon.git.command import GitError
from fleettrio.daemon.git.unsaved import CHANGED, IGNORED, Checkout
from fleettrio.git.projects.packs import opened
from fleettrio.git.projects.side_work import side_work
from fleettrio.git.safety import CACHE_MARKS, CACHES
from fleettrio.git.scope import Scope
from fleettrio.git.snapshot import take_snapshot

UNFETCHED = "work that `fleettrio fetch` has not taken"


async def without_disposable(
    worktree: Checkout, work: dict[str, list[str]], fetched: list[str], *, discard_ignored: bool
) -> dict[str, list[str]]:
    """Return what remains of `unsaved_work`. `fetched` is the result of `fetched_by`."""
    if fetched:
        changed = await trio.to_thread.run_sync(_unfetched, worktree.tree, fetched, work.get(CHANGED, []))
        if changed is None:
            return {UNFETCHED: []}
        # An untracked folder that was fetched may also hold ignored files.
        listed = await worktree.git("ls-files", "-z", "--others", "--ignored", "--exclude-standard", "--directory")
        work = work | {CHANGED: changed, IGNORED: sorted({*work.get(IGNORED, ()), *listed.split("\0")[:-1]})}
    names = [] if discard_ignored else work.get(IGNORED, [])
    ignored = await trio.to_thread.run_sync(lambda: [name for name in names if not _is_cache(worktree.tree, name)])
    return {kind: names for kind, names in (work | {IGNORED: ignored}).items() if names}


def _unfetched(tree: Path, fetched: list[str], changed: list[str]) -> list[str] | None:
    """Return those of the `changed` paths that `fetched` lacks, or None if a fetch would now give other commits."""
    try:
        with opened(tree) as repo:
            snapshot = take_snapshot(repo, repo.folder, Scope())
            if snapshot.commit != fetched[0] or side_work(repo, [base_of(tree), *fetched]).commits:
                return None
            taken = {change.path for change in repo.diff("diff-tree", "-r", repo.head, snapshot.commit)}
            # git does not look at a file with one of these flags.
            hidden = {entry[2:] for entry in repo.git("ls-files", "-z", "-v").split("\0")[:-1] if entry[0] != "H"}
    except FileError as error:
        raise GitError(str(error)) from None
    left = hidden.union(*snapshot.omitted.values())

    def is_in(name: str, paths: set[str]) -> bool:
        return any(path.startswith(name) for path in paths) if name.endswith("/") else name in paths

    return [name for name in changed if not is_in(name, taken) or is_in(name, left)]


def _is_cache(tree: Path, name: str) -> bool:
    """Return whether an ignored path is part of a cache, or a folder of nothing else, and holds no repository."""
    path, parts = tree / name, Path(name).parts
    is_named = any(fnmatch.fnmatchcase(part, pattern) for part in parts for pattern in CACHES)
    folders = (tree.joinpath(*parts[: depth + 1]) for depth in range(len(parts)))
    if is_named or any((folder / marker).is_file() for folder in folders for marker in CACHE_MARKS):
        return path.is_symlink() or not any(".git" in (*dirs, *files) for _, dirs, files in os.walk(path))
    is_folder = path.is_dir() and not path.is_symlink()
    return is_folder and all(_is_cache(tree, os.path.join(name, child)) for child in os.listdir(path))
