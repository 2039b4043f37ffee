"""Read and atomically write files that only this user may access, such as keys and tokens.

A private file has mode 0600 and its folder 0700. Both must belong to this user, and neither may be a symlink. Anything
looser is refused, with the command that fixes it. Fixing the mode silently would hide that a key may have been exposed.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import shlex
import stat
from pathlib import Path

from fleettrio.errors import ConfigError
from fleettrio.files import flush_to_disk, sync_folder

__all__ = ("FLEET_FILE_LIMIT", "make_private_folder", "private_problem", "read_private", "write_private")

FLEET_FILE_LIMIT = 1024 * 1024
READ_LIMIT = 64 * 1024
"""In bytes; far more than any private file that fleettrio reads."""


def make_private_folder(folder: Path) -> None:
    """Create `folder` with mode 0700, and its parents. An existing folder keeps its mode, which reads check.

    Raise `ConfigError` if it cannot be created, or if it is world-writable and its files could have been replaced.
    """
    try:
        folder.parent.mkdir(parents=True, exist_ok=True)
        folder.mkdir(mode=0o700, exist_ok=True)
        mode = folder.stat().st_mode
    except OSError as error:
        raise ConfigError(
            [f"cannot create the folder {folder}: {error.strerror}"], hint="check that path, or set FLEETTRIO_HOME"
        ) from error
    if mode & 0o002:
        raise ConfigError(
            [f"the folder {folder} is world-writable (mode {stat.S_IMODE(mode):04o})"],
            hint=f"check its contents, then run: chmod 700 {shlex.quote(str(folder))}",
        )


def private_problem(path: Path) -> tuple[str, str] | None:
    """Return why `path` or its folder is unsafe for a secret and a command that fixes it, or None if both are safe."""
    for target, mode, kind in ((path.parent, 0o700, "folder"), (path, 0o600, "file")):
        try:
            found = target.lstat()
        except FileNotFoundError:
            return f"{target} does not exist", "fleettrio init"
        quoted = shlex.quote(str(target))
        if stat.S_ISLNK(found.st_mode):
            return f"the {kind} {target} is a symlink", f"rm {quoted}  # and put the real {kind} in its place"
        if stat.S_ISDIR(found.st_mode) != (kind == "folder"):
            return f"{target} is not a {kind}", f"mv {quoted} {quoted}.aside"
        if found.st_uid != os.geteuid():
            return f"the {kind} {target} belongs to another user", f"chown {os.geteuid()} {quoted}"
        if found.st_mode & 0o077:
            return (
                f"the {kind} {target} is accessible to other users (mode {stat.S_IMODE(found.st_mode):04o})",
                f"chmod {mode:o} {quoted}",
            )
    return None


def read_private(path: Path, limit: int = READ_LIMIT) -> bytes | None:
    """Return the file's contents, or None if it is missing. Raise `ConfigError` for loose modes and symlinks."""
    if not os.path.lexists(path):
        return None
    problem = private_problem(path)
    if problem is not None:
        raise ConfigError([problem[0]], hint=problem[1])
    try:
        # O_NOFOLLOW, because the file may have been replaced since the check.
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC), "rb") as file:
            data = file.read(limit + 1)
    except OSError as error:
        raise ConfigError([f"{path} cannot be read: {error.strerror}"]) from error
    if len(data) > limit:
        raise ConfigError([f"{path} is larger than the limit of {limit} bytes"])
    return data


def write_private(path: Path, data: bytes, *, replace: bool) -> bool:
    """Write a private file atomically and durably.

    Return False and change nothing if the file exists and `replace` is false. If two processes race to create the file,
    the loser gets False and can read the winner's contents.
    """
    make_private_folder(path.parent)
    temporary = path.with_name(f".{path.name}.{secrets.token_hex(4)}")
    try:
        _write_new(temporary, data)
        if replace:
            os.replace(temporary, path)
        else:
            try:
                os.link(temporary, path)
            except FileExistsError:
                return False
        sync_folder(path.parent)
    except OSError as error:
        raise ConfigError([f"{path} cannot be written: {error.strerror}"]) from error
    finally:
        with contextlib.suppress(OSError):
            temporary.unlink()
    return True


def _write_new(path: Path, data: bytes) -> None:
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600), "wb") as file:
        file.write(data)
        file.flush()
        flush_to_disk(file.fileno())
