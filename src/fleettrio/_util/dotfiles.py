"""Read and atomically rewrite other programs' settings files, following symlinks and preserving modes.

A file that has changed since it was read is never overwritten.
"""

import contextlib
import os
import secrets
import shlex
import stat
from pathlib import Path

import msgspec

from fleettrio._util.files import flush_to_disk, make_folder
from fleettrio._util.usertext import UnreadableText, decode_text, encoding_of
from fleettrio.errors import ConfigError

SIZE_LIMIT = 64 * 1024 * 1024
SHEBANG = b"#!"
"""A file that starts with these bytes is made executable."""
_NEW_MODE = 0o600
"""The mode of new files. Users may later add secrets to their settings."""


class Dotfile(msgspec.Struct, frozen=True):
    """A snapshot of a file. `target` is `path` with symlinks resolved, and `data` is None if the file is missing."""

    path: Path
    target: Path
    data: bytes | None


def read_dotfile(path: Path) -> Dotfile:
    """Take a snapshot of `path`. Raise `ConfigError` if it exists but is not a readable regular file."""
    try:
        target = Path(os.path.realpath(path, strict=False))
        if target.is_symlink():
            raise ConfigError([f"{path} is a broken symlink"], hint=f"rm {shlex.quote(str(path))}")
        found = target.stat()
        if not stat.S_ISREG(found.st_mode):
            raise ConfigError(
                [f"{path} is not a file"], hint=f"mv {shlex.quote(str(path))} {shlex.quote(f'{path}.aside')}"
            )
        if found.st_size > SIZE_LIMIT:
            raise ConfigError([f"{path} is too large for a settings file ({found.st_size} bytes)"])
        return Dotfile(path, target, target.read_bytes())
    except FileNotFoundError, NotADirectoryError:
        return Dotfile(path, target, None)
    except OSError as problem:
        raise ConfigError([f"{path} cannot be read: {problem.strerror}"]) from problem


def write_error(file: Dotfile) -> ConfigError | None:
    """Return the error that prevents changing the file, or None if it may be written."""
    quoted = shlex.quote(str(file.path))

    def advice(command: str) -> str:
        if file.target == file.path.absolute():
            return command
        return (
            f"it links to {file.target}; if a tool such as Nix home-manager generates that, make the change in its "
            f"source (`fleettrio setup` shows it with --dry-run); otherwise: {command}"
        )

    if file.data is not None and not file.target.stat().st_mode & stat.S_IWUSR:
        # A rename would succeed regardless of the mode, but the user made the file read-only on purpose.
        return ConfigError([f"{file.path} is read-only; nothing was written"], hint=advice(f"chmod u+w {quoted}"))
    folder = file.target.parent
    while not folder.exists():
        folder = folder.parent
    if not folder.is_dir() or not os.access(folder, os.W_OK | os.X_OK):
        return ConfigError(
            [f"{folder} is not writable; nothing was written"], hint=advice(f"ls -ld {shlex.quote(str(folder))}")
        )
    return None


def missing_folders(file: Dotfile) -> tuple[str, ...]:
    """Return the file's parent folders that do not exist yet, innermost first."""
    return tuple(str(folder) for folder in file.target.parents if not folder.exists())


def write_dotfile(file: Dotfile, data: bytes | None) -> None:
    """Replace the file's contents, creating folders as needed. Delete the file if `data` is None.

    Raise `ConfigError` and change nothing if the file differs from the snapshot or cannot be written.
    """
    if read_dotfile(file.path) != file:
        raise ConfigError([f"{file.path} changed after it was read, so it was not written"], hint="run it again")
    problem = write_error(file)
    if problem is not None:
        raise problem
    temporary = file.target.with_name(f".{file.target.name}.{secrets.token_hex(4)}")
    try:
        if data is None:
            file.target.unlink(missing_ok=True)
            return
        make_folder(file.target.parent)
        _write_new(temporary, data, file)
        os.replace(temporary, file.target)
    except OSError as error:
        raise ConfigError([f"{file.path} cannot be written: {error.strerror}"]) from error
    finally:
        with contextlib.suppress(OSError):
            temporary.unlink()


def _write_new(temporary: Path, data: bytes, file: Dotfile) -> None:
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
    with open(os.open(temporary, flags, _NEW_MODE), "wb") as output:
        if file.data is not None:
            before = file.target.stat()
            os.fchmod(output.fileno(), stat.S_IMODE(before.st_mode))
            if (before.st_uid, before.st_gid) != (os.geteuid(), os.getegid()):
                with contextlib.suppress(PermissionError):
                    os.fchown(output.fileno(), before.st_uid, before.st_gid)
        if data.startswith(SHEBANG):
            os.fchmod(output.fileno(), 0o700)
        output.write(data)
        output.flush()
        flush_to_disk(output.fileno())


def as_text(file: Dotfile) -> str:
    """Decode the file, keeping line endings and dropping a byte order mark. Raise `ConfigError` unless it is UTF-8."""
    data = file.data or b""
    try:
        # `decode_text` accepts UTF-16, but the file is written back as UTF-8.
        if encoding_of(data) == "utf-16" or b"\0" in data[:4]:
            raise UnreadableText("it is UTF-16 or binary; save the file as UTF-8")
        return decode_text(data)
    except UnreadableText as problem:
        raise ConfigError(
            [f"{file.path}: {problem}"], hint="nothing was written; convert the file, then run this again"
        ) from None


def as_bytes(text: str, like: bytes | None) -> bytes:
    """Encode `text` as UTF-8, with a byte order mark if `like` is UTF-8 with one."""
    return text.encode("utf-8-sig" if encoding_of(like or b"") == "utf-8-sig" else "utf-8")
