"""Download the attachments of a message into a folder.

Invariants:
1. Nothing is overwritten, and no symlink in the folder is followed.
2. A file gets its name only after its size and SHA-256 have been checked.
3. A call that fails or is interrupted removes every file that it created.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import stat
import tempfile
from collections.abc import Iterator
from pathlib import Path

from fleettrio.attachments.base import Call, FileError, Progress, no_progress
from fleettrio.errors import FAILED
from fleettrio.schema.files import Download, FileList, FileView
from fleettrio.wire.files import is_file_name

__all__ = ("save",)


def save(
    call: Call, listed: FileList, to: str | os.PathLike[str] | None = None, progress: Progress = no_progress
) -> list[Path]:
    """Save the files in a result of the `files` method, and return their absolute paths in the same order.

    The folder `to` is created if it is missing; the default is a new private folder under `TMPDIR`. A file that is
    already there with the same contents is kept, so the call can be repeated.
    """
    if not listed.files:
        hint = f"check the id with `fleettrio show {listed.short}`"
        raise FileError(f"message {listed.short} has no attachments", reason="no-files", hint=hint, exit_code=FAILED)
    if not all(is_file_name(file.name) for file in listed.files):
        text = f"message {listed.short} lists a file with an unsafe name; nothing was saved"
        raise FileError(text, reason="invalid-files", hint="ask its sender to attach it again", exit_code=FAILED)
    # Not `tempfile`'s default, which falls back to the working directory, where a harness obeys some files.
    place = os.fspath(to) if to is not None else os.environ.get("TMPDIR") or "/tmp"
    try:
        with contextlib.ExitStack() as undo:
            folder = _make_folder(Path(place).absolute(), listed.short if to is None else "", undo)
            missing = [file for file in listed.files if not _is_saved(folder / file.name, file)]
            total, done = sum(file.size for file in missing), 0
            for file in missing:
                descriptor, temporary = tempfile.mkstemp(prefix=".fleettrio-", dir=folder)
                undo.callback(_remove, Path(temporary))
                with open(descriptor, "wb") as output:
                    for data in _download(call, listed, file):
                        done += output.write(data)
                        progress(done, total)
                # Reserve the name and then replace it, because some file systems have no hard links.
                (folder / file.name).touch(0o600, exist_ok=False)
                undo.callback(_remove, folder / file.name)
                os.replace(temporary, folder / file.name)
            undo.pop_all()
    except OSError as problem:
        text = f"cannot save files in {place!r}: {problem.strerror or problem}; nothing was saved"
        hint = "choose a writable folder with enough space"
        raise FileError(text, reason="file-unwritable", hint=hint, exit_code=FAILED) from None
    return [folder / file.name for file in listed.files]


def _make_folder(place: Path, label: str, undo: contextlib.ExitStack) -> Path:
    """Create `place` if it is missing. Return it or, with a `label`, a new folder in it."""
    for folder in (*reversed(place.parents), place):
        if not folder.is_dir():
            folder.mkdir(0o700, exist_ok=True)
            undo.callback(_remove, folder)
    if label:
        place = Path(tempfile.mkdtemp(prefix=f"fleettrio-{label}-", dir=place))
        undo.callback(_remove, place)
    return place


def _is_saved(path: Path, file: FileView) -> bool:
    """Return whether `path` has the contents of `file`. Raise `FileError` if anything else has that name."""
    try:
        found = path.lstat()
    except FileNotFoundError:
        return False
    if stat.S_ISREG(found.st_mode) and found.st_size == file.size:
        with contextlib.suppress(OSError), open(os.open(path, os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as existing:
            if hashlib.file_digest(existing, "sha256").hexdigest() == file.sha256:
                return True
    text = f"{str(path)!r} already exists and differs from the attachment; nothing was saved"
    raise FileError(text, reason="file-exists", hint="move it away, or choose another folder", exit_code=FAILED)


def _download(call: Call, listed: FileList, file: FileView) -> Iterator[bytes]:
    digest, offset = hashlib.sha256(), 0
    while offset < file.size and (data := call("download", Download(listed.msg_id, file.name, offset)).data):
        digest.update(data)
        offset += len(data)
        yield data
    if (offset, digest.hexdigest()) != (file.size, file.sha256):
        text = f"the stored copy of {file.name} in message {listed.short} is damaged; nothing was saved"
        raise FileError(text, reason="file-corrupt", hint="ask its sender to attach it again", exit_code=FAILED)


def _remove(path: Path) -> None:
    with contextlib.suppress(OSError):
        (os.rmdir if path.is_dir() else os.unlink)(path)
