"""opencode's logins, which are rows in the database that also has all of its user's conversations.

Invariants:
1. The copy gets the definitions of the user's tables, and no rows but the logins and the list of migrations.
2. In the user's database, only the value of an existing login is changed, and only if nobody else has changed it.
3. A database is opened only after a change, because opencode fails to start while another program opens or closes it.
"""
# ruff: noqa: S608 - the statements have only the names in `_COLUMNS`

import contextlib
import functools
import json
import os
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any
lazy import sqlite3

from fleettrio.boundary.places import located
from fleettrio.integrations.harnesses.folder_copy import FolderCopy
from fleettrio.integrations.harnesses.logins import Logins

_SOURCES = "wellknown:sources"
"""The key in the table `kv` that lists the organisations whose settings come with a login."""
_TIMES = ("time_created", "time_updated")
_COLUMNS = {
    "credential": ("id", "value", "integration_id", "label", "active", *_TIMES),
    "kv": ("key", "value", *_TIMES),
}
"""The first is the primary key."""
_UNUSED_COLUMNS = ("connector_id", "method_id")
_VERSION_2_TABLE = "session_v2"
_COMPANIONS = ("-wal", "-shm", "-journal")
_BUSY_S = 5.0
_SETTLE_S = 1.0
"""A transaction becomes visible a little after its file has changed."""
_MAX_STEPS = 1_000_000
"""Ends a statement for which an agent has put an endless view or trigger into the copy."""


class _Unusable(OSError):
    """A file is not a database of opencode 2."""


def database_of(env: Mapping[str, str]) -> Path:
    return Path(located("$XDG_DATA_HOME/opencode", env)[0], env.get("OPENCODE_DB") or "opencode.db")


def read_logins(file: Path) -> Logins:
    """Return the logins in a user's database, which may be missing. Raises `OSError`."""
    resolved = Path(os.path.realpath(file))
    if not resolved.exists() or resolved.stat().st_size == 0:
        return {}
    return _read(resolved, is_own=True)


class LoginDatabase:
    """A `LoginStore`. A login is a row without its primary key, which is its name."""

    def __init__(self, copy: FolderCopy) -> None:
        self._copy = copy
        self.own = database_of(copy.env)
        self.copied = copy.folder / self.own.name

    def read_own(self) -> Logins:
        return read_logins(self.own)

    def read_copy(self) -> Logins | None:
        with contextlib.suppress(_Unusable):
            return _read(self.copied, is_own=False)
        return None

    def write_own(self, old: Logins, new: Logins) -> bool:
        with _transaction(Path(os.path.realpath(self.own)), writes=True) as database:
            if _logins_in(database) != old:
                return False
            for name in _changed(old, new):
                database.execute("UPDATE credential SET value = ? WHERE id = ?", (json.dumps(new[name]["value"]), name))
        return True

    def write_copy(self, old: Logins | None, new: Logins) -> bool:
        if old is None:
            if new:  # otherwise opencode creates it
                self._create_copy(new)
            return True
        with _transaction(self.copied, writes=True) as database:
            if _logins_in(database) != old:
                return False
            for name in _changed(old, new):
                _store(database, name, new.get(name))
        return True

    def _create_copy(self, logins: Logins) -> None:
        """opencode creates its tables only in an empty database, so they have to be there before the logins."""
        with _transaction(Path(os.path.realpath(self.own)), writes=False) as own:
            query = "SELECT sql FROM sqlite_master WHERE name NOT GLOB 'sqlite_*' ORDER BY type != 'table'"
            definitions = own.execute(query).fetchall()
            migrations = own.execute("SELECT id, time_completed FROM migration").fetchall()

        for suffix in _COMPANIONS:  # those of a damaged file would be applied to the new one
            self._copy.remove(Path(f"{self.copied}{suffix}"))
        with self._copy.replacing(self.copied) as file, _reporting(self.copied):
            file.touch(0o600)
            with contextlib.closing(sqlite3.connect(file, autocommit=True)) as database:
                database.execute("PRAGMA journal_mode = WAL")  # clients that start together cannot switch to it
                database.execute("BEGIN")
                for (definition,) in definitions:
                    database.execute(definition)
                database.executemany("INSERT INTO migration (id, time_completed) VALUES (?, ?)", migrations)
                for name, login in logins.items():
                    _store(database, name, login)
                database.execute("COMMIT")


def _changed(old: Logins, new: Logins) -> list[str]:
    return [name for name in old | new if old.get(name) != new.get(name)]


def _store(database: sqlite3.Connection, name: str, login: dict[str, Any] | None) -> None:
    table = "kv" if name == _SOURCES else "credential"
    key, *others = _COLUMNS[table]
    database.execute(f"DELETE FROM {table} WHERE {key} = ?", (name,))
    if login is not None:
        row = login | {"value": json.dumps(login["value"])}
        columns, marks = ", ".join(others), ", ?" * len(others)
        database.execute(f"INSERT INTO {table} ({key}, {columns}) VALUES (?{marks})", (name, *map(row.get, others)))


def _read(file: Path, *, is_own: bool) -> Logins:
    if file.is_symlink() or not file.is_file():
        raise _Unusable(f"{file} is not a regular file")
    if file.stat().st_size == 0:  # opencode is creating it
        raise _Unusable(f"{file} is empty")
    states = []
    for path in (file, Path(f"{file}-wal")):
        with contextlib.suppress(FileNotFoundError):
            states.append(path.lstat())
    if any(abs(time.time() - state.st_mtime) < _SETTLE_S for state in states):
        return _read_now(file, is_own=is_own)
    return _read_once(file, is_own, tuple((state.st_ino, state.st_size, state.st_mtime_ns) for state in states))


@functools.lru_cache(maxsize=16)
def _read_once(file: Path, is_own: bool, _version: object) -> Logins:
    return _read_now(file, is_own=is_own)


def _read_now(file: Path, *, is_own: bool) -> Logins:
    with _transaction(file, writes=False) as database:
        if not _columns_of(database, _VERSION_2_TABLE):
            raise _Unusable(f"{file} is not a database of opencode 2; start opencode once on this host")
        lacks_columns = any(not {*known} <= _columns_of(database, table) for table, known in _COLUMNS.items())
        if lacks_columns or (is_own and _has_unknown_data(database)):
            raise OSError(f"{file} has its logins in a form that fleettrio does not know; upgrade fleettrio")
        return _logins_in(database)


def _columns_of(database: sqlite3.Connection, table: str) -> set[str]:
    return {name for (name,) in database.execute("SELECT name FROM pragma_table_info(?)", (table,))}


def _has_unknown_data(database: sqlite3.Connection) -> bool:
    """Return whether the copy of a login would lack something, or a value is not a JSON object."""
    rows = database.execute("SELECT * FROM credential")
    names = [column[0] for column in rows.description]
    unknown = {*names} - {*_COLUMNS["credential"], *_UNUSED_COLUMNS}
    for row in (dict(zip(names, values, strict=True)) for values in rows):
        if any(row[name] is not None for name in unknown):
            return True
        if not isinstance(_decoded(row["value"]), dict):
            return True
    return False


def _logins_in(database: sqlite3.Connection) -> Logins:
    logins = {}
    for table, condition in (("credential", "1"), ("kv", f"key = '{_SOURCES}'")):
        columns = _COLUMNS[table]
        for name, value, *rest in database.execute(f"SELECT {', '.join(columns)} FROM {table} WHERE {condition}"):
            plain = (repr(each) if isinstance(each, bytes) else each for each in rest)
            logins[str(name)] = {"value": _decoded(value), **dict(zip(columns[2:], plain, strict=True))}
    return logins


def _decoded(value: object) -> object:
    with contextlib.suppress(ValueError, RecursionError):
        return json.loads(str(value))
    return None


@contextlib.contextmanager
def _transaction(file: Path, *, writes: bool) -> Iterator[sqlite3.Connection]:
    """`file` is resolved. Raises `OSError`."""
    uri = f"{file.as_uri()}?mode={'rw' if writes else 'ro'}"
    connect = functools.partial(sqlite3.connect, uri, uri=True, timeout=_BUSY_S, autocommit=True)
    with _reporting(file), contextlib.closing(connect()) as database:
        # Otherwise the last connection takes an exclusive lock, and writes the whole log into the file.
        database.setconfig(sqlite3.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE)
        database.set_progress_handler(lambda: True, _MAX_STEPS)
        _, _, opened = database.execute("PRAGMA database_list").fetchone()
        if opened != str(file):  # SQLite resolves the path, and then follows no symlink
            raise _Unusable(f"{file} has become a symlink")
        database.execute("BEGIN IMMEDIATE" if writes else "BEGIN")
        yield database
        database.execute("COMMIT")


@contextlib.contextmanager
def _reporting(file: Path) -> Iterator[None]:
    try:
        yield
    except sqlite3.Error as error:
        damages = (sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_INTERRUPT)
        is_damaged = (getattr(error, "sqlite_errorcode", 0) & 0xFF) in damages
        raise (_Unusable if is_damaged else OSError)(f"{file}: {error}") from error
