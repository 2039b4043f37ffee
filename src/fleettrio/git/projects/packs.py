"""Read and write the git packs in which commits travel. Both hosts use this. Every function blocks.

A pack holds only objects, so its sender chooses no ref, setting or path. git checks each object before it keeps any.
"""

import contextlib
import errno
import os
import shutil
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from fleettrio._util.transfers import FileError
from fleettrio.errors import FAILED
from fleettrio.git.packing import Limit, pack_objects
from fleettrio.git.safety import find_worktree_root
from fleettrio.git.scratch_repository import ScratchRepository

SAMPLES = 128
"""The number of commits by which two hosts find the history that they share."""
_HARMLESS = (
    *("badDate", "badDateOverflow", "badEmail", "badName", "badTimezone", "missingEmail", "missingNameBeforeEmail"),
    *("missingSpaceBeforeDate", "missingSpaceBeforeEmail", "zeroPaddedDate", "zeroPaddedFilemode"),
)
"""Defects that old tools have left in many repositories."""
CHECK_OBJECTS = "--strict=" + ",".join(f"{name}=ignore" for name in _HARMLESS)
"""The option with which `index-pack` checks each object."""


@contextlib.contextmanager
def opened(directory: str | Path, *, confined: bool = False) -> Iterator[ScratchRepository]:
    """Open the worktree that contains `directory`. Errors inside the block become `FileError`."""
    tree = find_worktree_root(os.path.abspath(directory))
    if tree is None:
        text = f"{os.path.abspath(directory)} is not in a git worktree"
        raise FileError(text, reason="no-work-tree", hint="this command works only in a git repository")
    with git_errors(tree, confined=confined), tempfile.TemporaryDirectory(prefix="fleettrio-git-") as scratch:
        yield ScratchRepository(Path(tree), Path(scratch), confined=confined)


@contextlib.contextmanager
def git_errors(tree: str | Path, *, confined: bool) -> Iterator[None]:
    """Turn the errors of work on the repository at `tree` into `FileError`, with a hint that suits a project."""
    try:
        yield
    except FileError as error:
        if error.reason in ("git-failed", "foreign-objects"):  # their hints are about attachments
            error.hint = "ask the operator to do it" if confined else "correct that, and try again"
        raise
    except OSError as error:
        is_full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        hint = _space_hint(tree) if is_full else "check the path and its permissions"
        raise FileError(f"cannot use {tree}: {error}", reason="git-failed", hint=hint, exit_code=FAILED) from None


def _space_hint(tree: str | Path) -> str:
    """Name the disk that is full. Work on a repository writes to two, and a failed write names no file."""
    scratch = tempfile.gettempdir()
    if shutil.disk_usage(scratch).free < shutil.disk_usage(tree).free:
        return f"free some space in {scratch}, or set TMPDIR to another folder"
    return f"free some space on the disk that holds {tree}"


def first_commit(repo: ScratchRepository) -> str:
    """Return the root commit that identifies the project, as agents announce it."""
    return repo.git("rev-list", "--first-parent", "--max-parents=0", repo.head).split()[-1]


def sample_history(repo: ScratchRepository, tips: Sequence[str]) -> list[str]:
    """Return `tips`, their newest ancestors, and ancestors from all over their history, including the oldest."""
    commits = repo.git("rev-list", "--first-parent", *tips).split() if tips else []
    recent, older = commits[: SAMPLES // 2], commits[SAMPLES // 2 :]
    spread = older[::-1][:: len(older) // (SAMPLES // 2 - len(tips)) + 1]
    return [*dict.fromkeys((*tips, *recent, *reversed(spread)))]


def present(repo: ScratchRepository, commits: Iterable[str]) -> list[str]:
    """Return those of `commits` that the repository has."""
    data = "".join(f"{commit}\n" for commit in commits)
    listed = repo.git("cat-file", "--batch-check", data=data) if data else ""
    return [fields[0] for fields in map(str.split, listed.splitlines()) if fields[1] == "commit"]


def write_pack(
    repo: ScratchRepository, commits: Iterable[str], shared: Iterable[str], path: Path, limit: Limit, *, thin: bool
) -> int:
    """Write what the owner of the `shared` commits lacks of `commits`, and return its size. A failure leaves no file.

    A `thin` pack has deltas against the files of those commits, which a partial clone may lack.
    """
    try:
        with path.open("wb") as file:
            pack_objects(
                repo, [*commits, *(f"^{commit}" for commit in shared)], ["--thin"] if thin else [], file, limit
            )
            return file.tell()
    except BaseException:
        path.unlink(missing_ok=True)
        raise


def fetch_missing(repo: ScratchRepository, commit: str, shared: Iterable[str]) -> None:
    """Complete a partial clone's history from the `shared` commits to `commit`. A pull gets only the newest files."""
    revisions = "".join(f"{revision}\n" for revision in (commit, *(f"^{each}" for each in shared)))
    asked: set[str] = set()
    while True:  # a tree that has arrived may name further objects
        listed = repo.git("rev-list", "--objects", "--quiet", "--missing=print", "--stdin", data=revisions)
        missing = {line.removeprefix("?") for line in listed.splitlines()} - asked
        if not missing:
            return
        repo.fetch(missing)
        asked |= missing


def import_pack(repo: ScratchRepository, path: Path, *commits: str) -> None:
    """Add a pack to the real repository, and check that it then has the whole history of `commits`."""
    # `--strict` also requires every file that a new tree lists.
    check, missing = ("--fsck-objects", "allow-promisor") if repo.is_partial else (CHECK_OBJECTS, "error")
    with path.open("rb") as file:
        repo.write("index-pack", "--stdin", "--fix-thin", check, given=file)
    tips = (f"{commit}^{{commit}}" for commit in commits)
    repo.query("rev-list", "--objects", "--quiet", f"--missing={missing}", *tips, "--not", "--all")
