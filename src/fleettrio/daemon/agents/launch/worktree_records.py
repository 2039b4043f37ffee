"""The records of an agent's worktree. They are files next to the folder of worktrees, outside the agent's reach.

    NAME               its git directory
    NAME.base          the commit at which it was created
    NAME.groups        its agent's groups, which a restored store may lack
    NAME.fetched       exists if the worktree must stay until its work has been fetched
    NAME.fetched-HOST  the commits of that host's last fetch: the snapshot, then the side work
    NAME.unfetched     exists if its agent was stopped with work that no fetch has taken since

Every function blocks briefly, and those that write raise `OSError`.
"""

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path

from fleettrio._util.files import exists
from fleettrio.daemon.git.unsaved import linked_git_dir, read_link
from fleettrio.wire.causal import is_object_id

_NO_COMMIT = "0" * 40


def record_creation(path: Path, git_dir: Path, base: str) -> None:
    _write(path, "", str(git_dir))
    _write(path, ".base", base)


def recorded_git_dir(path: Path) -> Path | None:
    return read_link(_file(path, ""))


def trusted_git_dir(path: Path) -> Path | None:
    """Return the git directory of a worktree, or None if the link to it has been changed, or cannot be checked."""
    git_dir = linked_git_dir(path)
    try:
        is_recorded = exists(_file(path, ""))
    except OSError:
        return None
    return git_dir if not is_recorded or recorded_git_dir(path) == git_dir else None


def base_of(path: Path) -> str:
    """Return the commit at which a worktree was created, or "" if that was not recorded."""
    return next(filter(is_object_id, _read(path, ".base")), "")


def record_groups(path: Path, groups: Iterable[str]) -> None:
    _write(path, ".groups", " ".join(groups))


def groups_of(path: Path) -> tuple[str, ...]:
    return tuple(_read(path, ".groups"))


def require_fetch(path: Path) -> None:
    """Keep a worktree until its work has been fetched. Release 0.4.0 reads this file as the last fetched commit."""
    _write(path, ".fetched", base_of(path) or _NO_COMMIT)


def record_fetched(path: Path, host: str, commits: Iterable[str]) -> None:
    require_fetch(path)
    _write(path, f".fetched-{host}", " ".join(commits))
    _file(path, ".unfetched").unlink(missing_ok=True)


def record_unfetched(path: Path) -> None:
    if not _file(path, ".unfetched").exists():
        _write(path, ".unfetched", "")


def unfetched_in(folder: Path) -> dict[str, int]:
    """Return the names of the worktrees in `folder` that were kept for a fetch, each with the time in milliseconds."""
    found = {}
    for path in folder.glob("*-*"):
        with contextlib.suppress(OSError):
            found[path.name] = int(_file(path, ".unfetched").stat().st_mtime * 1000)
    return found


def fetched_by(path: Path, host: str) -> list[str]:
    """Return the commits that `host` has, or else the base. Return nothing if the worktree needs no fetch."""
    if not exists(_file(path, ".fetched")):
        return []
    return [*filter(is_object_id, _read(path, f".fetched-{host}"))] or [base_of(path) or _NO_COMMIT]


def forget(path: Path) -> None:
    first = _file(path, "")
    with contextlib.suppress(OSError):
        for file in (*first.parent.glob(f"{path.name}.*"), first):
            file.unlink(missing_ok=True)
        first.parent.rmdir()


def _file(path: Path, suffix: str) -> Path:
    return path.parent.with_name(f"{path.parent.name}-git") / f"{path.name}{suffix}"


def _read(path: Path, suffix: str) -> list[str]:
    with contextlib.suppress(OSError, ValueError):
        return _file(path, suffix).read_text("ascii").split()
    return []


def _write(path: Path, suffix: str, text: str) -> None:
    file = _file(path, suffix)
    file.parent.mkdir(mode=0o700, exist_ok=True)
    file.write_bytes(os.fsencode(text))
