"""Durable file operations. Folders have mode 0700 and files 0600. Failures raise `OSError`."""

import contextlib
import errno
import fcntl
import os
import stat
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

SQLITE_DURABILITY = ("PRAGMA synchronous = FULL", "PRAGMA fullfsync = ON")
"""Make each SQLite commit survive a power cut. `fullfsync` has an effect only on macOS."""
_NO_LINK_FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW


def flush_to_disk(handle: int) -> None:
    """Flush an open file to the storage medium. On macOS, `fsync` alone leaves the data in the drive's cache."""
    if command := getattr(fcntl, "F_FULLFSYNC", None):
        try:
            fcntl.fcntl(handle, command)
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY):  # some file systems lack the command
                raise
        else:
            return
    os.fsync(handle)


def make_folder(folder: Path) -> None:
    """Durably create `folder` and its missing parents."""
    if not folder.is_dir():
        make_folder(folder.parent)
        folder.mkdir(mode=0o700, exist_ok=True)
        sync_folder(folder.parent)


def sync_folder(folder: Path) -> None:
    """Flush the folder's entries to the disk."""
    _sync(folder, os.O_DIRECTORY)


def sync_files(files: Iterable[Path]) -> None:
    """Flush files to the disk concurrently, which lets the kernel merge the flushes."""
    from concurrent.futures import ThreadPoolExecutor  # not at start-up: most commands never need it

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(_sync, files))


def _sync(path: Path, flags: int = 0) -> None:
    handle = os.open(path, os.O_RDONLY | flags)
    try:
        flush_to_disk(handle)
    finally:
        os.close(handle)


def publish(path: Path, data: bytes, *, tmp: Path, sync: bool = True) -> None:
    """Create `path` with `write_atomic`, using a temporary file in the folder `tmp`."""
    write_atomic(path, data, tmp / f".tmp-{os.urandom(8).hex()}", replace=False, sync=sync)


def write_atomic(path: Path, data: bytes, temporary: Path, *, replace: bool, sync: bool = True) -> None:
    """Write and fsync `temporary`, then give it the name `path`. Without `replace`, may raise `FileExistsError`.

    Readers never see a partial file. The new name is durable only after `sync_folder`, which a batch can share.
    Without `sync`, the contents are durable only after `sync_files`.
    """
    try:
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(data)
            file.flush()
            if sync:
                flush_to_disk(file.fileno())
        (os.replace if replace else os.link)(temporary, path)
    except OSError as error:
        error.filename = error.filename or str(path)  # a failed write or fsync names no file
        raise
    finally:
        temporary.unlink(missing_ok=True)


def read_regular(path: Path, limit: int) -> bytes:
    """Read a regular file of at most `limit` bytes.

    The `errno` of the error is ELOOP for a symlink, EINVAL for another kind of file and EFBIG for a larger file.
    """
    handle = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)  # opening a FIFO must not block
    try:
        found = os.fstat(handle)
        if not stat.S_ISREG(found.st_mode):
            raise OSError(errno.EINVAL, "not a regular file", str(path))
        if found.st_size > limit:
            raise OSError(errno.EFBIG, f"{found.st_size} bytes, the limit is {limit}", str(path))
        with open(handle, "rb", closefd=False) as file:
            return file.read(found.st_size)
    finally:
        os.close(handle)


def read_tail(path: Path | str, size: int) -> bytes:
    """Return the last `size` bytes of a regular file, or nothing if it cannot be read."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            info = os.fstat(fd)
            return os.pread(fd, size, max(0, info.st_size - size)) if stat.S_ISREG(info.st_mode) else b""
        finally:
            os.close(fd)
    except OSError, ValueError:
        return b""


def read_backwards(path: Path | str, size: int) -> Iterator[bytes]:
    """Yield a regular file in blocks of whole lines, of about `size` bytes, the last first. An error ends them."""
    with contextlib.suppress(OSError, ValueError), contextlib.ExitStack() as stack:
        fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        stack.callback(os.close, fd)
        info = os.fstat(fd)
        cut_line = b""
        for end in range(info.st_size if stat.S_ISREG(info.st_mode) else 0, 0, -size):
            start = max(0, end - size)
            block = os.pread(fd, end - start, start) + cut_line
            if start:
                cut_line, _, block = block.partition(b"\n")
            yield block


def file_type(path: Path) -> int:
    """Return a file's type, such as `stat.S_IFDIR`, or 0 if it is missing.

    `Path.exists`, `is_dir`, `is_file` and `glob` take what they may not see for missing. Where that would lose data or
    report a false success, use this function and the next four, which raise every other error.
    """
    try:
        return stat.S_IFMT(os.stat(path).st_mode)
    except FileNotFoundError, NotADirectoryError:
        return 0


def exists(path: Path) -> bool:
    return file_type(path) != 0


def is_file(path: Path) -> bool:
    return file_type(path) == stat.S_IFREG


def is_folder(path: Path) -> bool:
    return file_type(path) == stat.S_IFDIR


def entries_of(folder: Path, pattern: str = "*") -> list[Path]:
    """Return the sorted paths in `folder`, which may be missing, whose names match a shell pattern."""
    try:
        return sorted(path for path in folder.iterdir() if path.match(pattern))
    except FileNotFoundError, NotADirectoryError:
        return []


def list_names(folder: Path) -> list[str]:
    """Return the sorted names in `folder`, which may be missing. Hidden files are omitted."""
    try:
        return sorted(name for name in os.listdir(folder) if not name.startswith("."))
    except FileNotFoundError:
        return []


def list_messages(folder: Path) -> list[str]:
    """Return the sorted names of the message files in `folder`, which may be missing."""
    return [name for name in list_names(folder) if name.endswith(".md")]


def delete_old(folder: Path, age_s: float, *, by_ctime: bool) -> None:
    """Delete the files in `folder`, which may be missing, that are older than `age_s`. Skip those that fail.

    A move changes a file's ctime but not its mtime, so `by_ctime` counts from its arrival in the folder.
    """
    cutoff = time.time() - age_s
    with contextlib.suppress(FileNotFoundError), os.scandir(folder) as entries:
        for entry in entries:
            with contextlib.suppress(OSError):
                found = entry.stat(follow_symlinks=False)
                if (found.st_ctime if by_ctime else found.st_mtime) < cutoff:
                    os.unlink(entry)


@contextlib.contextmanager
def locked(folder: Path) -> Iterator[None]:
    """Create `folder` if it is missing, and hold an exclusive lock on it. The lock ends if the process dies."""
    make_folder(folder)
    handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(handle, fcntl.LOCK_EX)
        yield
    finally:
        os.close(handle)


def remove_tree(folder: Path) -> None:
    """Delete a folder of any depth, including read-only folders in it. No symlink is followed.

    Only one folder is open at a time, and no path is built, because both are limited.
    """
    handle = os.open(folder.parent, os.O_RDONLY | os.O_DIRECTORY)
    levels = [(os.fstat(handle), [folder.name])]
    try:
        while (pending := levels[-1][1]) or len(levels) > 1:
            if pending and not os.access(pending[-1], os.R_OK | os.W_OK | os.X_OK, dir_fd=handle):
                os.chmod(pending[-1], 0o700, dir_fd=handle)
            previous = handle
            handle = os.open(pending[-1] if pending else "..", _NO_LINK_FOLDER, dir_fd=previous)
            os.close(previous)
            if pending:
                levels.append((os.fstat(handle), _unlink_files(handle)))
                continue
            levels.pop()
            if not os.path.samestat(os.fstat(handle), levels[-1][0]):
                raise OSError(errno.ESTALE, "a folder was moved while it was being deleted")
            os.rmdir(levels[-1][1].pop(), dir_fd=handle)
    except OSError as error:
        error.filename = str(folder)  # the call knew only a name within it
        raise
    finally:
        os.close(handle)


def _unlink_files(folder: int) -> list[str]:
    """Delete all but the subfolders of an open folder, and return their names."""
    subfolders = []
    for entry in list(os.scandir(folder)):
        if entry.is_dir(follow_symlinks=False):
            subfolders.append(entry.name)
        else:
            os.unlink(entry.name, dir_fd=folder)
    return subfolders
