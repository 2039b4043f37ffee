"""Keep a user's login and its copy equal, since a refresh on either side invalidates the other.

Invariants:
1. The user's store decides which logins exist, and for which accounts. So a logout reaches the copy, and is not undone.
2. Only a refresh goes the other way: complete, newer tokens for the same account, written since the two were equal.
3. No symlink in the copy is followed.
"""

import contextlib
import hashlib
import json
import math
from collections.abc import Callable
from datetime import datetime
from pathlib import Path
from typing import Any, Protocol

import msgspec

from fleettrio.integrations.edits.conflicts import lookup
from fleettrio.integrations.harnesses.folder_copy import FolderCopy
from fleettrio.integrations.harnesses.requirements import read_settings

type Logins = dict[str, Any]
"""Logins in the form of JSON, each under a name that lasts."""


class LoginStore(Protocol):
    """A user's file with logins, and its copy. The methods raise `OSError`, and need the copy's lock to write."""

    own: Path
    copied: Path

    def read_own(self) -> Logins: ...

    def read_copy(self) -> Logins | None:
        """Return None if the copy is missing, or an agent has damaged it."""

    def write_own(self, old: Logins, new: Logins) -> bool:
        """Save refreshed tokens. Return False if the client has changed the logins since they were `old`."""

    def write_copy(self, old: Logins | None, new: Logins) -> bool:
        """Do the same for all logins in the copy."""


class Login(msgspec.Struct, frozen=True, kw_only=True):
    """Logins with tokens that a client refreshes. The keys are paths with dots."""

    store: Callable[[FolderCopy], LoginStore]
    access_key: str
    refresh_key: str
    time_key: str
    """A number or an ISO time, which grows with each refresh."""
    further_keys: tuple[str, ...] = ()
    """What a refresh may change besides those."""
    account: Callable[[object], tuple[object, ...]]
    """Return the values that a refresh of this login keeps. It may fill in one that is None."""


def synchronise(copy: FolderCopy, login: Login) -> None:
    """Needs the copy's lock. Raises `OSError`, after which a refresh is still in the copy for the next try."""
    store = login.store(copy)
    record = copy.private / f"synchronised-{store.copied.name}"
    copied = store.read_copy()
    own = store.read_own()

    digests = _read_record(record)
    merged = dict(own)
    for name, candidate in (copied or {}).items():
        has_changed = name in digests and digests[name] != _digest(candidate)
        if has_changed and _is_refresh(login, own.get(name), candidate):
            merged[name] = _with_tokens(login, own[name], candidate)

    if merged != own and not store.write_own(own, merged):
        return
    if merged != copied and not store.write_copy(copied, merged):
        return
    if (current := {name: _digest(each) for name, each in merged.items()}) != digests:
        copy.write(record, json.dumps(current).encode())


def _read_record(record: Path) -> dict[str, object]:
    digests = read_settings(record)
    return digests if isinstance(digests, dict) else {}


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


def _with_tokens(login: Login, old: dict[str, Any], new: object) -> dict[str, Any]:
    for key in (login.access_key, login.refresh_key, login.time_key, *login.further_keys):
        path = key.split(".")
        if (value := lookup(new, *path)) is not None:
            old = _with_value(old, path, value)
    return old


def _with_value(table: dict[str, Any], path: list[str], value: object) -> dict[str, Any]:
    first, *rest = path
    return table | {first: _with_value(table[first], rest, value) if rest else value}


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


def _digest(entry: object) -> str:
    return hashlib.sha256(json.dumps(entry, sort_keys=True).encode()).hexdigest()
