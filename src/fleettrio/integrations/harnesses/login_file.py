"""Logins in a JSON file."""

import contextlib
import errno
import json
import os
import time
from pathlib import Path

from fleettrio._util.files import read_regular, sync_folder, write_atomic
from fleettrio.integrations.harnesses.folder_copy import FolderCopy
from fleettrio.integrations.harnesses.logins import Logins

_MAX_BYTES = 2**20
_WRITE_S = 1.0
"""How long a file may be incomplete because a client is writing it in place."""
_POLL_S = 0.05
_NOT_A_LOGIN = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EINVAL, errno.EFBIG)
_WHOLE = ""


class LoginFile:
    """A `LoginStore`. If it `is_table`, the file has one login under each of its keys, and otherwise only one."""

    def __init__(self, copy: FolderCopy, *, name: str, is_table: bool) -> None:
        self._copy = copy
        self._is_table = is_table
        self.own = copy.source / name
        self.copied = copy.folder / name

    def read_own(self) -> Logins:
        return self._logins_in(Path(os.path.realpath(self.own))) or {}

    def read_copy(self) -> Logins | None:
        with contextlib.suppress(PermissionError):  # an agent has changed its mode
            return self._logins_in(self.copied)
        return None

    def write_own(self, old: Logins, new: Logins) -> bool:
        if self.read_own() != old:
            return False
        _replace(Path(os.path.realpath(self.own)), self._encode(new))
        return True

    def write_copy(self, old: Logins | None, new: Logins) -> bool:
        if self.read_copy() != old:
            return False
        if new:
            self._copy.write(self.copied, self._encode(new))
        else:
            self._copy.remove(self.copied)
        return True

    def _logins_in(self, file: Path) -> Logins | None:
        document = _read(file)
        return document if document is None or self._is_table else {_WHOLE: document}

    def _encode(self, logins: Logins) -> bytes:
        return json.dumps(logins if self._is_table else logins[_WHOLE], indent=2).encode()


def _read(file: Path) -> Logins | None:
    """Return a JSON object, or None if the file is missing or anything else."""
    for _ in range(round(_WRITE_S / _POLL_S)):
        try:
            document = json.loads(read_regular(file, _MAX_BYTES))
        except ValueError, RecursionError:
            if not _is_being_written(file):
                return None
            time.sleep(_POLL_S)
        except OSError as error:
            if error.errno in _NOT_A_LOGIN:
                return None
            raise
        else:
            return document if isinstance(document, dict) else None
    return None


def _is_being_written(file: Path) -> bool:
    with contextlib.suppress(FileNotFoundError):
        return abs(time.time() - file.lstat().st_mtime) < _WRITE_S
    return False


def _replace(file: Path, data: bytes) -> None:
    temporary = file.with_name(f".{file.name}.fleettrio")
    temporary.unlink(missing_ok=True)
    try:
        write_atomic(file, data, temporary, replace=True)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        file.write_bytes(data)  # it is mounted by itself, as in a container
    sync_folder(file.parent)
