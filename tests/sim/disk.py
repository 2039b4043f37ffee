"""The real store without its threads: a commit either completes immediately or the process crashes.

The disk is an in-memory SQLite connection that outlives the processes, so a crash preserves only committed data.
"""

import contextlib
import functools
import math
import sqlite3
from collections.abc import Callable, Sequence
from pathlib import Path

import trio

from fleettrio.core.model.actions import Fail, RecordInbox, StoreAction, StoreMessage
from fleettrio.core.model.rows import InboxState, Key
from fleettrio.daemon.store.errors import STATEMENT_ERRORS, store_error
from fleettrio.daemon.store.handoff import Job, Ticket
from fleettrio.daemon.store.health import IncidentKind, StoreHealth
from fleettrio.daemon.store.reader import Reader
from fleettrio.daemon.store.schema import CREATED_SETTING, MIGRATIONS, migrate
from fleettrio.daemon.store.statements import Transaction
from fleettrio.daemon.store.store import Store
from fleettrio.daemon.store.writer import Writer
from fleettrio.errors import StoreError
from fleettrio.ids import WallMs
from tests.support.write_order import check_write_order

DUMMY_PATH = Path("in-memory")


class _Disk(sqlite3.Connection):
    """A database that lives for as long as a host or a backup refers to it."""

    def __del__(self) -> None:
        self.close()


def copy_of(disk: sqlite3.Connection) -> sqlite3.Connection:
    copy = _Disk(":memory:", isolation_level=None, check_same_thread=False)
    disk.backup(copy)
    return copy


def new_disk(created_at: WallMs) -> sqlite3.Connection:
    """Create an empty store database."""
    disk = _Disk(":memory:", isolation_level=None, check_same_thread=False)
    disk.deserialize(_empty_store())
    disk.execute("UPDATE setting SET value = ? WHERE key = ?", (str(created_at), CREATED_SETTING))
    return disk


@functools.cache
def _empty_store() -> bytes:
    with contextlib.closing(sqlite3.connect(":memory:", isolation_level=None)) as disk:
        migrate(disk, DUMMY_PATH, MIGRATIONS, WallMs(0))
        return disk.serialize()


def is_store_failure(result: object) -> bool:
    """Return whether a call failed because the store was not writable."""
    return isinstance(result, Fail) and result.reason == "store"


class _SyncTicket(Ticket):
    """A ticket that never blocks, because its transaction has already been committed or has failed."""

    __slots__ = ("_step",)

    def __init__(self, work: Transaction | Job, step: Callable[[], None]) -> None:
        super().__init__(work)
        self._step = step

    async def done(self) -> object:
        if error := await self.failure():
            raise error
        return self._result

    async def failure(self) -> StoreError | None:
        self._step()
        return self._error


class _Health(StoreHealth):
    def record(self, kind: IncidentKind, detail: str) -> None:
        """Write no file of incidents, because the store has no folder."""


class _SyncWriter(Writer):
    def __init__(self, disk: sqlite3.Connection, step: Callable[[], None]) -> None:
        super().__init__(disk, DUMMY_PATH, trio.lowlevel.current_trio_token())
        self.health = _Health(DUMMY_PATH)
        self._step = step
        self._waiting: list[Ticket] = []
        self._submitted = 0

    def submit(self, work: Transaction | Job, *, may_wait: bool = False, frees_space: bool = False) -> Ticket:
        self._step()
        ticket = _SyncTicket(work, self._step)
        self._submitted += 1
        ticket.may_wait, ticket.due = may_wait, self._submitted
        self._waiting += self._admit(ticket)
        if not may_wait:  # deferred work is lost if the process crashes before the next commit
            self._commit(self._waiting)
            self._waiting = []
        return ticket

    @property
    def has_deferred(self) -> bool:
        return bool(self._waiting) or self._delayed.next_due < math.inf


class _SyncReader(Reader):
    async def read[T](self, query: Callable[[sqlite3.Connection], T]) -> T:
        try:
            return query(self._connection)
        except STATEMENT_ERRORS as error:
            raise store_error(error, "reading the store") from error


class SyncStore(Store):
    """One process's store on the host's disk.

    `step` is called before and after each commit and may crash the process. `on_written` is called with each write
    as it becomes visible to users.
    """

    def __init__(
        self, disk: sqlite3.Connection, step: Callable[[], None], on_written: Callable[[StoreAction], None]
    ) -> None:
        super().__init__(DUMMY_PATH, _SyncWriter(disk, step), _SyncReader(disk))
        self._on_written = on_written
        self._states: dict[Key, InboxState] = {}

    def submit(self, actions: Sequence[StoreAction], at: WallMs, *, may_wait: bool = False) -> Ticket:
        check_write_order(actions)
        ticket = super().submit(actions, at, may_wait=may_wait)
        for action in actions if ticket._error is None else ():
            self._check_state(action)
            self._on_written(action)
        return ticket

    def _check_state(self, action: StoreAction) -> None:
        """Fail if a change starts from an inbox state that an earlier batch has replaced."""
        if isinstance(action, RecordInbox) and action.before:
            assert self._states.get(action.row.key, action.before.state) is action.before.state, action
        if isinstance(action, RecordInbox | StoreMessage):
            self._states[action.row.key] = action.row.state
