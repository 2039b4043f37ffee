"""Group commit, ordering and the isolation of failed transactions."""

import contextlib
import math
import shutil
import sqlite3
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio

from fleettrio.core.model.actions import AppendJournal, RecordInbox, RecordSetting, StoreAction
from fleettrio.daemon.store import Store, open_store
from fleettrio.daemon.store.schema import MIGRATIONS, migrate
from fleettrio.daemon.store.statements import Transaction
from fleettrio.daemon.store.writer import GROUP_LIMIT, Writer
from fleettrio.errors import StoreError
from tests.support.runtime_host import until
from tests.unit.daemon.store.rows import NOW, commit, inbox_row, msg_id

TIMEOUT_S = 90.0


class Gate:
    """A job that blocks the writer until it is opened, so that later transactions queue up as one group."""

    def __init__(self) -> None:
        self.reached = threading.Event()
        self.opened = threading.Event()

    def __call__(self, _connection: sqlite3.Connection) -> bool:
        self.reached.set()
        return self.opened.wait(TIMEOUT_S)


@pytest.fixture
async def writer(tmp_path: Path) -> AsyncIterator[Writer]:
    path = tmp_path / "store.db"
    connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
    connection.execute("PRAGMA journal_mode = WAL")
    migrate(connection, path, MIGRATIONS, NOW)
    writer = Writer(connection, path, trio.lowlevel.current_trio_token())
    writer.start()
    yield writer
    await writer.close()


@contextlib.asynccontextmanager
async def blocked(writer: Writer) -> AsyncIterator[None]:
    gate = Gate()
    ticket = writer.submit(gate)
    assert await trio.to_thread.run_sync(gate.reached.wait, TIMEOUT_S)
    try:
        yield
    finally:
        gate.opened.set()
    assert await ticket.done() is True


def stored(path: Path, sql: str) -> list[tuple[object, ...]]:
    with contextlib.closing(sqlite3.connect(path)) as connection:
        return connection.execute(sql).fetchall()


async def test_queued_transactions_share_one_commit(writer: Writer) -> None:
    async with blocked(writer):
        tickets = [writer.submit(Transaction([commit(n)], NOW)) for n in range(100)]
    for ticket in tickets:
        await ticket.done()
    assert (writer.transactions, writer.commits) == (101, 2)


async def test_deferred_transactions_join_next_commit_in_order(writer: Writer, tmp_path: Path) -> None:
    first = writer.submit(Transaction([RecordSetting("order", "1")], NOW), may_wait=True)
    second = writer.submit(Transaction([RecordSetting("order", "2")], NOW), may_wait=True)
    await writer.submit(Transaction([commit(1)], NOW)).done()
    assert (first.is_done, second.is_done, writer.commits) == (True, True, 1)
    assert stored(tmp_path / "store.db", "SELECT value FROM setting WHERE key = 'order'") == [("2",)]


@pytest.mark.parametrize(("code", "kept"), [(sqlite3.SQLITE_FULL, [("kept",)]), (sqlite3.SQLITE_CORRUPT, [])])
async def test_deferred_transactions_outlast_failed_commits_unless_the_store_is_damaged(writer, tmp_path, code, kept):
    def fail(_connection):
        error = sqlite3.DatabaseError()
        error.sqlite_errorcode = code
        raise error

    writer._connection.execute("PRAGMA query_only = ON")
    writer.submit(Transaction([RecordSetting("kept", "deferred")], NOW), may_wait=True)
    assert await writer.submit(Transaction([commit(1)], NOW)).failure()
    assert await writer.submit(Transaction([RecordSetting("later", "deferred")], NOW), may_wait=True).failure()
    writer._connection.execute("PRAGMA query_only = OFF")
    assert await writer.submit(fail).failure()
    await writer.submit(Transaction([commit(3)], NOW)).done()
    assert stored(tmp_path / "store.db", "SELECT key FROM setting WHERE value = 'deferred'") == kept
    assert stored(tmp_path / "store.db", "SELECT msg_id FROM ledger") == [(msg_id(3),)]


async def test_deferred_transaction_commits_alone_after_timeout(writer: Writer) -> None:
    with trio.fail_after(10):
        await writer.submit(Transaction([commit(1)], NOW), may_wait=True).done()
    assert not writer.has_deferred


async def test_read_flushes_deferred_transactions(store: Store) -> None:
    store.submit([commit(1)], NOW, may_wait=True)
    assert [row.msg_id for row in await store.inbox_rows(None)] == [msg_id(1)]


async def test_stale_read_does_not_flush_deferred_transactions(store: Store) -> None:
    store.submit([commit(1)], NOW, may_wait=True)
    commits = store.commits
    await store.find(msg_id(2), allow_stale=True)
    assert store.commits == commits


async def test_a_group_is_bounded(writer: Writer) -> None:
    async with blocked(writer):
        tickets = [writer.submit(Transaction([commit(n)], NOW)) for n in range(GROUP_LIMIT + 1)]
    for ticket in tickets:
        await ticket.done()
    assert writer.commits == 3


@pytest.mark.parametrize("may_wait", [False, True])
async def test_transactions_past_the_backlog_limit_are_refused(writer, monkeypatch, may_wait):
    monkeypatch.setattr("fleettrio.daemon.store.writer.BACKLOG_LIMIT", 4)
    async with blocked(writer):
        tickets = [writer.submit(Transaction([commit(n)], NOW), may_wait=may_wait) for n in range(3)]
        with pytest.raises(StoreError) as refused:
            writer.submit(Transaction([commit(3)], NOW))
    assert refused.value.reason == "backlog"
    assert [await ticket.failure() for ticket in tickets] == [None] * 3
    assert await writer.submit(Transaction([commit(3)], NOW)).failure() is None


async def test_invalid_transaction_fails_alone(writer: Writer, tmp_path: Path) -> None:
    note = AppendJournal("seen", None, None, None, "alpha", "must be rolled back")
    async with blocked(writer):
        before = writer.submit(Transaction([commit(1)], NOW))
        bad = writer.submit(Transaction([note, RecordInbox(inbox_row(2, depth=2**70))], NOW))
        worse = writer.submit(Transaction([commit(3), RecordSetting("key", "\ud800")], NOW))
        after = writer.submit(Transaction([commit(4)], NOW))
    await before.done()
    await after.done()
    for ticket in (bad, worse):
        with pytest.raises(StoreError) as caught:
            await ticket.done()
        assert caught.value.reason == "refused"
    assert writer.commits == 2
    assert stored(tmp_path / "store.db", "SELECT seq FROM ledger ORDER BY seq") == [(1,), (4,)]
    assert stored(tmp_path / "store.db", "SELECT count(*) FROM journal WHERE what = 'seen'") == [(0,)]
    assert stored(tmp_path / "store.db", "SELECT count(*) FROM bus") == [(2,)]


@pytest.mark.parametrize("sizes", [(1,) * 50, (10, 1, 7, 32)])
async def test_transactions_commit_in_submission_order(writer: Writer, tmp_path: Path, sizes: tuple[int, ...]) -> None:
    """However transactions are grouped, the last write wins and the journal keeps their order."""
    number, ticket = 0, None
    for size in sizes:
        for _ in range(size):
            number += 1
            actions: list[StoreAction] = [
                RecordSetting("n", str(number)),
                AppendJournal(f"n{number}", msg_id(1), None, None, "", ""),
            ]
            ticket = writer.submit(Transaction(actions, NOW))
        assert ticket is not None
        await ticket.done()
    assert stored(tmp_path / "store.db", "SELECT value FROM setting WHERE key = 'n'") == [(str(number),)]
    journal = stored(tmp_path / "store.db", "SELECT what FROM journal ORDER BY id")
    assert journal == [(f"n{n}",) for n in range(1, number + 1)]


async def test_a_cancelled_waiter_does_not_stop_the_write(store: Store) -> None:
    with trio.CancelScope() as scope:
        scope.cancel()
        await store.submit([commit(1)], NOW).done()
    assert scope.cancelled_caught
    await store.probe()  # submitted later, so done later
    assert await store.lookup_inbox([(msg_id(1), inbox_row(1).gid)]) == [inbox_row(1)]


async def test_closing_store_flushes_submitted_transactions(path: Path) -> None:
    with trio.CancelScope() as scope:
        async with open_store(path) as store:
            for number in range(500):
                store.submit([commit(number)], NOW)
            scope.cancel()
            await trio.lowlevel.checkpoint()
    assert stored(path, "SELECT count(*) FROM ledger") == [(500,)]


async def test_closed_store_raises_store_error(path: Path) -> None:
    async with open_store(path) as store:
        pass
    with pytest.raises(StoreError) as caught:
        store.submit([commit(1)], NOW)
    assert caught.value.reason == "closed"
    with pytest.raises(StoreError):
        await store.find("abcd")


async def test_transactions_are_pending_until_their_commit(writer):
    gate = Gate()
    tickets = [writer.submit(gate), writer.submit(Transaction([commit(1)], NOW), may_wait=True)]
    await until(gate.reached.is_set)
    pending = writer.pending_count
    gate.opened.set()
    for ticket in tickets:
        await ticket.done()
    assert (pending, writer.pending_count) == (2, 0)


async def test_the_wal_is_truncated_after_start_up(path, monkeypatch):
    sizes, checkpoint = [], Writer._checkpoint

    def measure_and_checkpoint(writer):
        sizes.append(writer.wal_bytes())
        checkpoint(writer)

    crashed = path.parent.with_name("crashed") / path.name
    monkeypatch.setattr(Writer, "_checkpoint", lambda _: None)
    async with open_store(path, at=NOW) as store:
        await store.submit([commit(1)], NOW).done()
        shutil.copytree(path.parent, crashed.parent)
    monkeypatch.setattr(Writer, "_checkpoint", measure_and_checkpoint)
    async with open_store(crashed, at=NOW) as store:
        await until(lambda: sizes and not store.wal_bytes(), "an empty WAL")
        assert sizes[0] > 0
        assert store.size_bytes() > 0


async def test_only_pruning_truncates_the_wal_of_a_running_store(store, monkeypatch):
    async def checkpoint():
        await until(lambda: store._writer._idle_s == math.inf, "a checkpoint")

    monkeypatch.setattr("fleettrio.daemon.store.writer.IDLE_S", 0.01)
    monkeypatch.setattr("fleettrio.daemon.store.writer.TRUNCATE_AFTER_S", 0.01)
    await store.prune(NOW)
    await checkpoint()
    await store.submit([commit(n) for n in range(300)], NOW).done()
    await store.history.update_index(1)
    await checkpoint()
    size = store.wal_bytes()
    await store.submit([commit(300)], NOW).done()
    assert store.wal_bytes() == size > 0
    await store.prune(NOW)
    await checkpoint()
    assert store.wal_bytes() == 0
