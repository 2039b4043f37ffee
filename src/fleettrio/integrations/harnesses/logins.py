"""Keep a user's login and its copy equal, since a refresh on either side invalidates the other.

Invariants:
1. The user's file decides which logins exist, and for which accounts. So a logout reaches the copy, and is not undone.
2. Only a refresh goes the other way: complete, newer tokens for the same account, written since the two were equal.
3. No symlink in the copy is followed.
"""

import contextlib
import errno
import hashlib
import json
import math
import os
import time
from datetime import datetime
from pathlib import Path
from typing import Any

from fleettrio._util.files import read_regular, sync_folder, write_atomic
from fleettrio.integrations.edits.conflicts import lookup
from fleettrio.integrations.harnesses.folder_copy import FolderCopy
from fleettrio.integrations.harnesses.needs import Login

_MAX_BYTES = 2**20
_WRITE_S = 1.0
"""How long a file may be incomplete because a client is writing it in place."""
_POLL_S = 0.05
_NOT_A_LOGIN = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EINVAL, errno.EFBIG)
_WHOLE = ""
type _Logins = dict[str, Any]


def synchronise(copy: FolderCopy, login: Login) -> None:
    """Needs the copy's lock. Raises `OSError`, after which a refresh is still in the copy for the next try."""
    own_file = Path(os.path.realpath(copy.source / login.name))
    copied_file = copy.folder / login.name
    record = copy.private / f"synchronised-{login.name}"

    copied = None
    with contextlib.suppress(PermissionError):  # an agent has changed its mode
        copied = _read(copied_file)
    own = _read(own_file)
    if own is None:
        copy.remove(copied_file)
        copy.remove(record)
        return

    digests = _read(record) or {}
    logins = _split(login, own)
    for name, candidate in _split(login, copied or {}).items():
        has_changed = name in digests and digests[name] != _digest(candidate)
        if has_changed and _is_refresh(login, logins.get(name), candidate):
            logins[name] = _with_tokens(login, logins[name], candidate)
    merged = logins if login.is_table else logins[_WHOLE]

    if merged != own:
        _write_own(own_file, _encode(merged))
    if merged != copied:
        copy.write(copied_file, _encode(merged))
    if (current := {name: _digest(each) for name, each in logins.items()}) != digests:
        copy.write(record, _encode(current))


def _read(file: Path) -> _Logins | None:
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


def _split(login: Login, document: _Logins) -> _Logins:
    return dict(document) if login.is_table else {_WHOLE: document}


def _is_refresh(login: Login, old: object, new: object) -> bool:
    old_access, new_access = (_token(each, login.access_key) for each in (old, new))
    old_refresh, new_refresh = (_token(each, login.refresh_key) for each in (old, new))
    if not (old_access and old_refresh and new_access and new_refresh):
        return False
    if (old_access, old_refresh) == (new_access, new_refresh):
        return False
    if any(before not in (None, after) for before, after in zip(login.account(old), login.account(new), strict=True)):
        return False
    return _time(new, login.time_key) > _time(old, login.time_key)


def _with_tokens(login: Login, old: _Logins, new: _Logins) -> _Logins:
    fields = (key.partition(".")[0] for key in (login.access_key, login.refresh_key, login.time_key))
    return old | {field: new[field] for field in fields}


def _token(entry: object, key: str) -> str:
    value = lookup(entry, *key.split("."))
    return value if isinstance(value, str) else ""


def _time(entry: object, key: str) -> float:
    match lookup(entry, *key.split(".")):
        case int(number):
            return number
        case float(number) if math.isfinite(number):
            return number
        case str(text):
            with contextlib.suppress(ValueError, OverflowError):
                return datetime.fromisoformat(text).timestamp()
    return -math.inf


def _write_own(file: Path, data: bytes) -> None:
    temporary = file.with_name(f".{file.name}.fleettrio")
    temporary.unlink(missing_ok=True)
    try:
        write_atomic(file, data, temporary, replace=True)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        file.write_bytes(data)  # it is mounted by itself, as in a container
    sync_folder(file.parent)


def _encode(document: object) -> bytes:
    return json.dumps(document, indent=2).encode()


def _digest(entry: object) -> str:
    return hashlib.sha256(json.dumps(entry, sort_keys=True).encode()).hexdigest()
