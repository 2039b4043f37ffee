"""Download the attachments of a message into a folder.

Invariants:
1. Nothing is overwritten, and no symlink in the folder is followed.
2. A file gets its name only after its size and SHA-256 have been checked.
3. A call that fails or is interrupted removes every file that it created.
"""

import contextlib
import functools
import hashlib
import os
import stat
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from fleettrio._util.transfers import Call, FileError, Progress, no_progress
from fleettrio.errors import FAILED
from fleettrio.schema.files import Download, FileList, FilesOf, FileView
from fleettrio.wire.file_names import is_safe_name


def list_files(call: Call, message_id: str) -> FileList:
    """Return the attachments of a message and the progress of their transfer."""
    listed: FileList = call("files", FilesOf(message_id))
    return listed


def save(
    call: Call,
    listed: FileList,
    to: str | os.PathLike[str] | None = None,
    progress: Progress = no_progress,
    *,
    prefix: str = "fleettrio-",
) -> list[Path]:
    """Save the listed files, and return their absolute paths in the same order.

    The folder `to` is created if it is missing. A file that is already there with the same contents is kept, so the
    call can be repeated. The default is a new private folder under `TMPDIR`, whose name starts with `prefix`.
    """
    if not listed.files:
        hint = f"check the id with `fleettrio show {listed.short}`"
        raise _error(f"message {listed.short} has no attachments", "no-files", hint)
    if not all(is_safe_name(file.name) for file in listed.files):
        raise _error(f"message {listed.short} lists a file with an unsafe name", "invalid-files")
    # Not `tempfile`'s default, which falls back to the working directory, where a harness obeys some files.
    place = os.fspath(to) if to is not None else os.environ.get("TMPDIR") or "/tmp"  # noqa: S108 - for `mkdtemp`
    try:
        with contextlib.ExitStack() as opened, contextlib.ExitStack() as undo:
            path = _make_folder(Path(place).absolute(), prefix + listed.short if to is None else "", undo)
            # Other processes may be able to replace a folder under TMPDIR, so all access goes through a descriptor.
            folder = os.open(path, os.O_DIRECTORY | (os.O_NOFOLLOW if to is None else 0))
            opened.callback(os.close, folder)
            missing = [file for file in listed.files if not _is_saved(folder, path, file)]
            total, done = sum(file.size for file in missing), 0
            for file in missing:
                temporary = f".fleettrio-{os.urandom(8).hex()}"
                with open(_create(folder, temporary, undo), "wb") as output:
                    for data in _download(call, listed, file):
                        done += output.write(data)
                        progress(done, total)
                # Reserve the name and then replace it, because some file systems have no hard links.
                os.close(_create(folder, _on_disk(file), undo))
                os.replace(temporary, _on_disk(file), src_dir_fd=folder, dst_dir_fd=folder)
            undo.pop_all()
    except OSError as problem:
        text = f"cannot save files in {place!r}: {problem.strerror or problem}"
        raise _error(text, "file-unwritable", "choose a writable folder with enough space") from None
    return [path / _on_disk(file) for file in listed.files]


def _on_disk(file: FileView) -> str:
    """Use UTF-8 in any locale, as `Source.name` does."""
    return os.fsdecode(file.name.encode())


def _make_folder(place: Path, label: str, undo: contextlib.ExitStack) -> Path:
    """Create `place` if it is missing. Return it or, with a `label`, a new folder in it."""
    for folder in (*reversed(place.parents), place):
        if not folder.exists():
            folder.mkdir(0o700, exist_ok=True)
            undo.callback(_attempt, folder.rmdir)
    if label:
        place = Path(tempfile.mkdtemp(prefix=f"{label}-", dir=place))
        undo.callback(_attempt, place.rmdir)
    return place


def _create(folder: int, name: str, undo: contextlib.ExitStack) -> int:
    descriptor = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=folder)
    undo.callback(_attempt, functools.partial(os.unlink, name, dir_fd=folder))
    return descriptor


def _is_saved(folder: int, path: Path, file: FileView) -> bool:
    """Return whether the folder already has `file`. Raise `FileError` if anything else has its name."""
    try:
        found = os.lstat(_on_disk(file), dir_fd=folder)
    except FileNotFoundError:
        return False
    if stat.S_ISREG(found.st_mode) and found.st_size == file.size:
        flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
        with contextlib.suppress(OSError), open(os.open(_on_disk(file), flags, dir_fd=folder), "rb") as existing:
            if hashlib.file_digest(existing, "sha256").hexdigest() == file.sha256:
                return True
    text = f"{str(path / file.name)!r} already exists and is not this attachment"
    raise _error(text, "file-exists", "move it away, or choose another folder")


def _download(call: Call, listed: FileList, file: FileView) -> Iterator[bytes]:
    digest, offset = hashlib.sha256(), 0
    while offset < file.size and (data := call("download", Download(listed.msg_id, file.name, offset)).data):
        digest.update(data)
        offset += len(data)
        yield data
    if (offset, digest.hexdigest()) != (file.size, file.sha256):
        raise _error(f"the stored copy of {file.name} in message {listed.short} is damaged", "file-corrupt")


def _attempt(remove: Callable[[], None]) -> None:
    with contextlib.suppress(OSError):
        remove()


def _error(text: str, reason: str, hint: str = "ask its sender to attach the files again") -> FileError:
    return FileError(f"{text}; nothing was saved", reason=reason, hint=hint, exit_code=FAILED)
