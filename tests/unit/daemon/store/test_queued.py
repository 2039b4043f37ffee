"""Pool tasks and queued messages in the store."""

import contextlib
import sqlite3
from pathlib import Path

import msgspec
import pytest

from fleettrio._accel import leaf_of
from fleettrio.core.model.actions import KeepBody, RecordJob, RecordSent
from fleettrio.core.model.rows import Owed, ScheduledJob, SentState
from fleettrio.daemon.store.backup import restore
from fleettrio.daemon.store.snapshot import load_contents, pending_work
from fleettrio.daemon.store.store import Store, open_store
from tests.unit.daemon.store.rows import NOW, sent_row


def task(gid: str, state: SentState, number: int = 1):
    return msgspec.structs.replace(sent_row(number), gid=gid * 32, state=state, pool="role:worker")


@pytest.mark.parametrize("is_one_commit", [False, True])
async def test_task_keeps_one_row_and_its_history_when_it_moves(store: Store, is_one_commit: bool) -> None:
    queued, first = task("0", SentState.QUEUED), task("a", SentState.ACCEPTED)
    rows = [queued, first, task("a", SentState.CONFIRMED), queued, task("b", SentState.ACCEPTED)]
    rows = [msgspec.structs.replace(row, at=NOW + step) for step, row in enumerate(rows)]
    actions = [RecordSent(row, before) for before, row in zip([None, *rows], rows, strict=False)]
    for transaction in [actions] if is_one_commit else [[action] for action in actions]:
        await store.submit(transaction, NOW).done()
    assert (await store.find(queued.msg_id))[1] == rows[-1:]
    assert [step.what for step in await store.journal([queued.msg_id])] == [row.state for row in rows]


async def test_restored_store_sends_no_queued_message_but_a_reply(path: Path) -> None:
    rows = [task("0", SentState.QUEUED), task("a", SentState.CONFIRMED, 2)]
    jobs = [ScheduledJob(id=r.msg_id, what="task", at=NOW, sender=r.sender, made_at=NOW, request=b"") for r in rows]
    queued = [
        sent_row(3, state=SentState.QUEUED, owes=Owed.MESSAGE),
        sent_row(4, state=SentState.OUTCOME_UNKNOWN, owes=Owed.MESSAGE),
        sent_row(5, state=SentState.QUEUED, owes=Owed.MESSAGE, kind="REPLY"),
    ]
    rows += [msgspec.structs.replace(row, leaf=leaf_of(row.header, b"text")) for row in queued]
    bodies = [KeepBody(*row.key, b"text") for row in queued]
    async with open_store(path) as store:
        await store.submit([*map(RecordSent, rows), *map(RecordJob, jobs), *bodies], NOW).done()
    assert pending_work(path).unsent == 4
    restore(path, path, "alpha")
    async with open_store(path) as store:
        found = [await store.sent(*row.key) for row in rows]
        contents = await store.load()
        assert (contents.jobs, [*contents.resend_bodies]) == ((), [queued[-1].key])
        assert await store.message(*queued[0].key) is None
    assert [row.state for row in found] == ["unconfirmed"] * 4 + ["outcome-unknown"]
    assert all(row.has_other_copy for row in found)


async def test_queued_messages_load_in_the_order_of_their_storing(store: Store) -> None:
    rows = [sent_row(number, state=SentState.QUEUED, owes=Owed.MESSAGE) for number in (2, 3, 1)]
    rows = [msgspec.structs.replace(row, leaf=leaf_of(row.header, b"text")) for row in rows]
    await store.submit([*map(RecordSent, rows), *(KeepBody(*row.key, b"text") for row in rows)], NOW).done()
    assert [*(await store.load()).resend_bodies] == [row.key for row in rows]


async def test_store_loads_although_the_index_of_bodies_is_damaged(store: Store, tmp_path: Path) -> None:
    row = sent_row(1, state=SentState.QUEUED, owes=Owed.MESSAGE)
    await store.submit([RecordSent(row), KeepBody(*row.key, b"text")], NOW).done()
    copy = tmp_path / "copy.db"
    with contextlib.closing(sqlite3.connect(store.path)) as connection:
        connection.execute("VACUUM INTO ?", (str(copy),))
    with contextlib.closing(sqlite3.connect(copy)) as connection:
        query = "SELECT (rootpage - 1) * page_size FROM sqlite_master, pragma_page_size WHERE tbl_name = 'bus'"
        offsets = connection.execute(f"{query} AND type = 'index'").fetchall()
    assert offsets
    with copy.open("r+b") as file:
        for (offset,) in offsets:
            file.seek(offset)
            file.write(bytes(64))
    with contextlib.closing(sqlite3.connect(copy, isolation_level=None)) as connection:
        contents = load_contents(connection, NOW)
    assert (contents.sent, contents.resend_bodies) == ((row,), {})
