"""Batched statements and delayed outbox updates store the same rows as writing each action alone."""

import contextlib
import random
import sqlite3
from pathlib import Path

import msgspec
import pytest

from fleettrio.core.model.actions import RecordInbox, RecordSent, RecordSetting
from fleettrio.core.model.rows import InboxState, SentState
from fleettrio.daemon.store import open_store
from fleettrio.daemon.store.delayed import DelayedUpdates
from fleettrio.daemon.store.inserts import CHUNK
from fleettrio.daemon.store.schema import MIGRATIONS, migrate
from fleettrio.daemon.store.statements import Statements, Transaction
from tests.unit.daemon.store.rows import LEAD, NOW, WORKER, inbox_row, msg_id, sent_row


def written(commits):
    with contextlib.closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        migrate(connection, Path("memory"), MIGRATIONS, NOW)
        for actions in commits:
            statements = Statements()
            statements.add(Transaction(actions, NOW))
            statements.run(connection)
        return [connection.execute(f"SELECT * FROM {table}").fetchall() for table in ("ledger", "outbox")]  # noqa: S608


@pytest.mark.parametrize("count", [1, CHUNK - 1, CHUNK, 2 * CHUNK + 3, 200])
@pytest.mark.parametrize(
    ("make", "record", "states"),
    [(inbox_row, RecordInbox, [*InboxState][:3]), (sent_row, RecordSent, [*SentState][:3])],
    ids=["ledger", "outbox"],
)
def test_batches_store_the_same_rows_as_single_writes(count, make, record, states):
    rng = random.Random(count)
    rows = [make(n, gid=rng.choice([WORKER, LEAD]), re=rng.choice([None, msg_id(0)]), at=NOW) for n in range(count)]
    commits = [[record(row) for row in rows[count // 4 :]]]  # the others are missing when first updated
    for step in range(1, 6):
        details = ["", "", "", "'{}\" ?"]
        changed = [
            msgspec.structs.replace(row, state=rng.choice(states), at=NOW + step, detail=rng.choice(details))
            for row in rows
        ]
        commits.append([record(new, None if step == 3 else old) for new, old in zip(changed, rows, strict=True)])
        rows = changed
    batched = written(commits)
    assert sum(map(len, batched)) == count
    assert batched == written([action] for actions in commits for action in actions)


def confirm(number):
    before = sent_row(number)
    return RecordSent(msgspec.structs.replace(before, state=SentState.CONFIRMED), before, may_wait=True)


def test_a_delayed_update_is_released_before_the_next_write_of_its_row():
    delayed = DelayedUpdates()
    assert [delayed.add(number, [confirm(number)], due=number) for number in (1, 2, 3)] == [[], [], []]
    assert delayed.add("other row", [RecordSent(sent_row(9))], due=None) == ["other row"]
    assert delayed.add("same row", [RecordSetting("k", "v"), RecordSent(sent_row(2))], due=None) == [1, 2, "same row"]
    assert (delayed.next_due, delayed.take(2.9), delayed.take(3)) == (3, [], [3])


def test_other_deferred_writes_are_not_delayed():
    delayed = DelayedUpdates()
    delayed.add(1, [confirm(1)], due=1)
    assert delayed.add(2, [confirm(1), RecordInbox(inbox_row(1), may_wait=True)], due=2) == [1, 2]


async def test_a_delayed_confirm_keeps_its_history_line(store):
    await store.submit([RecordSent(sent_row(1))], NOW).done()
    confirmed = store.submit([confirm(1)], NOW, may_wait=True)
    await store.submit([RecordSent(sent_row(2))], NOW).done()
    drained = msgspec.structs.replace(confirm(1).row, state=SentState.DRAINED)
    await store.submit([RecordSent(drained, confirm(1).row)], NOW).done()
    assert confirmed.is_done
    assert [entry.what for entry in await store.journal([msg_id(1)])] == ["accepted", "confirmed", "drained"]


async def test_a_delayed_update_is_written_by_a_read_a_timeout_or_closing(path):
    async with open_store(path) as store:
        await store.submit([RecordSent(sent_row(number)) for number in (1, 2, 3)], NOW).done()
        store.submit([confirm(1)], NOW, may_wait=True)
        await store.submit([RecordInbox(inbox_row(1))], NOW, may_wait=True).done()
        assert (await store.sent(msg_id(1), WORKER)).state is SentState.CONFIRMED
        await store.submit([confirm(2)], NOW, may_wait=True).done()
        store.submit([confirm(3)], NOW, may_wait=True)
    async with open_store(path) as store:
        assert {row.state for row in await store.sent_rows(LEAD)} == {SentState.CONFIRMED}
