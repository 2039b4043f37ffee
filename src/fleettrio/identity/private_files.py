"""Read and atomically write files that only this user may access, such as keys and tokens.

A private file has mode 0600 and its folder 0700. Both must belong to this user, and neither may be a symlink. Anything
looser is refused, with the command that fixes it. Fixing the mode silently would hide that a key may have been exposed.
A restore or a shared volume can affect every file in the state folder, and then that command covers them all.
"""

import contextlib
import os
import secrets
import shlex
import stat
from pathlib import Path

from fleettrio._util.files import make_folder, sync_folder, write_atomic
from fleettrio._util.locations import home_folders
from fleettrio.errors import ConfigError

FLEET_FILE_LIMIT = 1024 * 1024
READ_LIMIT = 64 * 1024
"""In bytes; far more than any private file that fleettrio reads."""


def make_private_folder(folder: Path) -> None:
    """Create `folder` and its parents with mode 0700. An existing folder keeps its mode, which reads check.

    Raise `ConfigError` if it cannot be created, or if it is world-writable and its files could have been replaced.
    """
    try:
        make_folder(folder)
        mode = folder.stat().st_mode
    except OSError as error:
        raise ConfigError(
            [f"cannot create the folder {folder}: {error.strerror}"], hint="check that path, or set FLEETTRIO_HOME"
        ) from error
    if mode & 0o002:
        raise ConfigError(
            [f"the folder {folder} is world-writable (mode {stat.S_IMODE(mode):04o})"],
            hint=f"check its contents, then run: {_repair(folder, 'chmod 700')}",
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
        if problem := _access_problem(target, found, kind, mode):
            return problem
    return None


def _access_problem(path: Path, found: os.stat_result, kind: str, mode: int) -> tuple[str, str] | None:
    if found.st_uid != os.geteuid():
        return f"the {kind} {path} belongs to another user", _repair(path, f"chown {os.geteuid()}")
    if found.st_mode & 0o077:
        return (
            f"the {kind} {path} is accessible to other users (mode {stat.S_IMODE(found.st_mode):04o})",
            _repair(path, f"chmod {mode:o}"),
        )
    return None


def _repair(path: Path, command: str) -> str:
    """Return `command` for `path`, or a repair of the whole state folder if files near `path` are affected too."""
    with contextlib.suppress(OSError):
        state, real = (Path(os.path.realpath(each)) for each in (home_folders(os.environ)[1], path))
        if real.is_relative_to(state):
            nearby = (real if real.is_dir() else real.parent).iterdir()
            others = [each.lstat() for each in nearby if each != real and not each.is_symlink()]
            quoted = shlex.quote(str(state))
            if any(other.st_uid != os.geteuid() for other in others):
                return f"sudo chown -R {os.geteuid()} {quoted} && chmod -R go-rwx {quoted}"
            if any(other.st_mode & 0o077 for other in others) and real.lstat().st_uid == os.geteuid():
                return f"chmod -R go-rwx {quoted}"
    return f"{command} {shlex.quote(str(path))}"


def read_private(path: Path, limit: int = READ_LIMIT) -> bytes | None:
    """Return the file's contents, or None if it is missing. Raise `ConfigError` for loose modes and symlinks."""
    if not os.path.lexists(path):
        return None
    try:
        if problem := private_problem(path):
            raise ConfigError([problem[0]], hint=problem[1])
        return _read(path, limit)
    except ConfigError as error:
        if isinstance(error.__cause__, FileNotFoundError) or not os.path.lexists(path):  # deleted since the check
            return None
        raise


def read_secret(path: Path) -> bytes:
    """Read a secret from a file that the user placed, such as a password file. Raise `ConfigError` with the remedy.

    The file must be private, but it may be reached through a symlink, and others may list its folder.
    """
    target = Path(os.path.realpath(path))
    quoted = shlex.quote(str(target))
    try:
        found = path.stat()  # the real path of an unnamed pipe does not exist
        folders = {folder: folder.stat() for folder in (path.parent, target.parent)}
    except FileNotFoundError:
        raise ConfigError([f"{target} does not exist"], hint=f"create it, then run: chmod 600 {quoted}") from None
    except OSError as error:
        raise ConfigError([f"{path} cannot be read: {error.strerror}"], hint="correct that path") from error
    if not stat.S_ISREG(found.st_mode):
        raise ConfigError([f"{path} is not a regular file"], hint="name the file that holds the secret")
    if problem := _access_problem(target, found, "file", 0o600):
        raise ConfigError([problem[0]], hint=problem[1])
    for folder, state in folders.items():
        is_ours = state.st_uid == os.geteuid()
        if state.st_mode & 0o022 or not (is_ours or state.st_uid == 0):
            can_fix = is_ours and not state.st_mode & stat.S_ISVTX
            raise ConfigError(
                [f"other users can replace files in the folder {folder} (mode {stat.S_IMODE(state.st_mode):04o})"],
                hint=f"chmod go-w {shlex.quote(str(folder))}" if can_fix else f"move {quoted} to a folder of your own",
            )
    return _read(target, READ_LIMIT)


def _read(path: Path, limit: int) -> bytes:
    try:
        # O_NOFOLLOW, because the file may have been replaced since the check.
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC), "rb") as file:
            data = file.read(limit + 1)
    except OSError as error:
        raise ConfigError(
            [f"{path} cannot be read: {error.strerror}"], hint=f"chmod 600 {shlex.quote(str(path))}"
        ) from error
    if len(data) > limit:
        raise ConfigError([f"{path} is larger than the limit of {limit} bytes"], hint="check that it is the right file")
    return data


def write_private(path: Path, data: bytes, *, replace: bool) -> bool:
    """Write a private file atomically and durably.

    Return False and change nothing if the file exists and `replace` is false. If two processes race to create the file,
    the loser gets False and can read the winner's contents.
    """
    make_private_folder(path.parent)
    try:
        write_atomic(path, data, path.with_name(f".{path.name}.{secrets.token_hex(4)}"), replace=replace)
        sync_folder(path.parent)
    except FileExistsError:
        return False
    except OSError as error:
        raise ConfigError([f"{path} cannot be written: {error.strerror}"]) from error
    return True
