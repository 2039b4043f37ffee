"""A run's database, which its runner and the daemon both write. Methods block, and raise `RunError`.

It has a rollback journal, so that it can be read on a full disk, and erased text leaves no copy.
"""

import contextlib
import errno
import os
import secrets
import shutil
import sqlite3
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from fleettrio._util.files import SQLITE_DURABILITY, exists, list_names
from fleettrio.runs.host.migration import migrate
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.judge import Judgement, judge
from fleettrio.runs.model.records import Evidence, Run, RunError, Task
from fleettrio.schema.runs import MAX_TASKS

DATABASE = "run.db"
_VERSION = 3
_EVIDENCE = "CREATE TABLE evidence (id INTEGER PRIMARY KEY, record BLOB NOT NULL)"
_SCHEMA = (
    "CREATE TABLE run (id INTEGER PRIMARY KEY, record BLOB NOT NULL)",
    "CREATE TABLE tasks (n INTEGER PRIMARY KEY, state TEXT NOT NULL, combined TEXT, record BLOB NOT NULL)",
    "CREATE INDEX tasks_by_state ON tasks (state, combined)",
    _EVIDENCE,
    f"PRAGMA user_version = {_VERSION}",
)
_VERDICTS = "CREATE TABLE IF NOT EXISTS verdicts (tree TEXT PRIMARY KEY, outcome TEXT NOT NULL, output TEXT NOT NULL)"
"""A cache, which is not part of the format."""
# EXTRA also flushes the journal's deletion, which is the commit.
_PRAGMAS = (*SQLITE_DURABILITY, "PRAGMA synchronous = EXTRA", "PRAGMA secure_delete = ON")
MIN_FREE_BYTES = 16 * 2**20
_RESERVE_BYTES = 2**20
"""Is released on a full disk, so that the run can still be stopped and can say why it waits."""


_last_judgement: dict[tuple[Path, int], Judgement] = {}
"""By the run's folder, and the random mark that each change leaves in its database."""


def run_folders(runs_dir: Path) -> list[Path]:
    """List the runs, even those that cannot be read. One that is being created or removed has a hidden name."""
    folders = (runs_dir / name for name in list_names(runs_dir))
    return [folder for folder in folders if is_denied(folder) or exists(folder / DATABASE)]


def is_denied(folder: Path) -> bool:
    """Return whether the permissions of a run's folder or database keep this user from reading it."""
    try:
        # Not by opening it: closing a file releases the locks that other threads hold on it.
        return exists(folder / DATABASE) and not os.access(folder / DATABASE, os.R_OK, effective_ids=True)
    except PermissionError:
        return True


def stored_runs(runs_dir: Path) -> list[Run]:
    """Return the runs that can be read, newest first."""
    runs = []
    for folder in run_folders(runs_dir):
        with contextlib.suppress(RunError):
            runs.append(RunStore(folder).run())
    return sorted(runs, key=lambda run: run.created_at, reverse=True)


def free_bytes(folder: Path) -> int:
    return shutil.disk_usage(folder).free


def is_disk_full(folder: Path) -> bool:
    return free_bytes(folder) < MIN_FREE_BYTES


@contextlib.contextmanager
def _copy_in_memory(database: sqlite3.Connection) -> Iterator[sqlite3.Connection]:
    with contextlib.closing(sqlite3.connect(":memory:", isolation_level=None)) as copy:
        copy.deserialize(database.serialize())
        copy.execute("BEGIN")
        yield copy


class RunStore:
    """The records of the run in `folder`. Threads may share it, and it holds no connection between transactions."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._open: dict[int, sqlite3.Connection] = {}
        self._writing: set[int] = set()

    def create(self, run: Run) -> None:
        (self.folder / DATABASE).touch(0o600)
        with self.transaction():
            for statement in _SCHEMA:
                self._query(statement)
            self.put_run(run)

    @contextlib.contextmanager
    def transaction(self, *, writes: bool = True, commits: bool = True) -> Iterator[sqlite3.Connection]:
        """Make the block atomic and durable. Inside another, it becomes a part of that, and shares its end."""
        thread = threading.get_ident()
        if thread in self._open:
            yield self._open[thread]
            return
        path = self.folder.absolute() / DATABASE
        if writes:
            self._manage_reserve()
        try:
            database = sqlite3.connect(f"{path.as_uri()}?mode=rw", timeout=60, isolation_level=None, uri=True)
            with contextlib.ExitStack() as stack:
                stack.callback(database.close)
                for pragma in _PRAGMAS if writes else ():
                    database.execute(pragma)
                database.execute("BEGIN IMMEDIATE" if writes else "BEGIN")

                version = database.execute("PRAGMA user_version").fetchone()[0]
                if version > _VERSION:
                    raise RunError("store", f"{path} is from a later release", "update fleettrio on that host")
                if 0 < version < _VERSION:
                    # Reading must need no space, and the earlier release may still be at work on the run.
                    database = database if writes else stack.enter_context(_copy_in_memory(database))
                    self._migrate(database)

                self._open[thread] = database
                if writes:
                    self._writing.add(thread)
                yield database
                if writes and database.total_changes:  # the header is written anyway, so this mark costs nothing
                    database.execute(f"PRAGMA application_id = {secrets.randbelow(2**31 - 1) + 1}")
                database.execute("COMMIT" if commits else "ROLLBACK")
        except (sqlite3.Error, msgspec.DecodeError) as error:
            raise RunError("store", f"cannot use {path}: {error}", "check that host's disk and free space") from None
        finally:
            self._open.pop(thread, None)
            self._writing.discard(thread)

    def _migrate(self, database: sqlite3.Connection) -> None:
        database.execute(_EVIDENCE)
        migrate(database, self.folder)
        database.execute(f"PRAGMA user_version = {_VERSION}")

    def run(self) -> Run:
        with self.transaction(writes=False):
            return msgspec.json.decode(self._query("SELECT record FROM run")[0][0], type=Run)

    def task(self, n: int, last: int = 2**31) -> Task:
        """Give `MAX_TASKS` as `last` for a number from the operator, who cannot name a verification."""
        with self.transaction(writes=False):
            if not (rows := self._query("SELECT record FROM tasks WHERE n = ?", n) if 0 < n <= last else []):
                raise RunError("no-such-task", f"the run has no task {n}", "`fleettrio review` lists its tasks")
            return msgspec.json.decode(rows[0][0], type=Task)

    def numbers(self, *states: str) -> list[int]:
        """List the tasks in these states, by default all."""
        return sorted(n for n, state in self._query("SELECT n, state FROM tasks") if not states or state in states)

    def tasks(self, *states: str) -> Iterator[Task]:
        """Read the tasks one at a time, since together they may be large."""
        return map(self.task, self.numbers(*states))

    def graph(self) -> Graph:
        with self.transaction(writes=False) as database:
            rows = database.execute("SELECT record FROM tasks")
            return Graph([msgspec.json.decode(record, type=Node) for (record,) in rows])

    def own_tasks(self) -> Iterator[Task]:
        """Read the verifications and the settlements."""
        return (self.task(n) for (n,) in self._query("SELECT n FROM tasks WHERE n > ? ORDER BY n", MAX_TASKS))

    def next_own_number(self) -> int:
        return max(MAX_TASKS, *self.numbers()) + 1

    def evidence(self) -> Evidence:
        """Return what is known about the last series that was combined."""
        with self.transaction(writes=False):
            rows = self._query("SELECT record FROM evidence")
            return msgspec.json.decode(rows[0][0], type=Evidence) if rows else Evidence()

    def judgement(self) -> Judgement:
        """Judge the run as it is now. The result may be shared, so change it only inside a transaction that writes."""
        with self.transaction(writes=False) as database:
            # A review asks once for each task, and would otherwise read all tasks each time.
            version = (self.folder, database.execute("PRAGMA application_id").fetchone()[0])
            is_stored = threading.get_ident() not in self._writing and not database.total_changes
            if is_stored and (known := _last_judgement.get(version)):
                return known

            judgement = judge(self.run(), self.graph(), self.evidence())
            if is_stored:
                _last_judgement.clear()
                _last_judgement[version] = judgement
            return judgement

    def put_evidence(self, evidence: Evidence) -> None:
        with self.transaction():
            self._query("REPLACE INTO evidence VALUES (1, ?)", msgspec.json.encode(evidence))

    def put_run(self, run: Run) -> None:
        with self.transaction():
            self._query("REPLACE INTO run VALUES (1, ?)", msgspec.json.encode(run))

    def put(self, task: Task) -> None:
        if task.is_erased:
            task.redact()
        with self.transaction():
            self._query(
                "REPLACE INTO tasks VALUES (?, ?, ?, ?)", task.n, task.state, task.combined, msgspec.json.encode(task)
            )

    def enter(self, state: str, reason: str = "", detail: str = "") -> None:
        """Store the run's state, unless it has that already."""
        run = self.run()
        if (run.state, run.reason, run.detail) != (state, reason, detail):
            with self.editing_run() as run:
                run.enter(state, reason, detail)

    def verdict(self, tree: str) -> tuple[str, str] | None:
        """Return the outcome and the output that were stored for a tree."""
        with self.transaction():
            self._query(_VERDICTS)
            return next(iter(self._query("SELECT outcome, output FROM verdicts WHERE tree = ?", tree)), None)

    def put_verdict(self, tree: str, outcome: str, output: str) -> None:
        with self.transaction():
            self._query(_VERDICTS)
            self._query("REPLACE INTO verdicts VALUES (?, ?, ?)", tree, outcome, output)

    def forget_verdicts(self) -> None:
        with self.transaction():
            self._query("DROP TABLE IF EXISTS verdicts")

    @contextlib.contextmanager
    def editing_run(self) -> Iterator[Run]:
        with self.transaction():
            yield (run := self.run())
            self.put_run(run)

    @contextlib.contextmanager
    def editing(self, n: int) -> Iterator[Task]:
        with self.transaction():
            yield (task := self.task(n))
            self.put(task)

    def spare_reserve(self) -> None:
        """Raise `OSError` if all that is free may be the released reserve, which only the database may use."""
        if free_bytes(self.folder) < 2 * _RESERVE_BYTES:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(self.folder))

    def _manage_reserve(self) -> None:
        reserve = self.folder / "reserve"
        with contextlib.suppress(OSError):
            free = free_bytes(self.folder)
            if free < _RESERVE_BYTES:
                reserve.unlink()
            elif free >= MIN_FREE_BYTES and not reserve.exists():
                reserve.write_bytes(os.urandom(_RESERVE_BYTES))  # a file system may compress zeros

    def _query(self, statement: str, *values: object) -> list[Any]:
        with self.transaction(writes=False) as database:
            return database.execute(statement, values).fetchall()
