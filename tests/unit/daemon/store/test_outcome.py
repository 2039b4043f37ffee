"""The store's queries give a sent message the same outcome as the core."""

import contextlib
import itertools
import json
import sqlite3

import pytest

from fleettrio.core.model.actions import RecordSent
from fleettrio.core.model.outcome import Outcome, outcome_of
from fleettrio.core.model.rows import Answer, Owed, SentState
from fleettrio.daemon.store.history.conversations import ids_with_outcome
from fleettrio.daemon.store.history.progress import count_messages
from fleettrio.daemon.store.outcome import OUTCOME
from fleettrio.daemon.store.store import open_store
from tests.unit.daemon.store.rows import DAY, NOW, msg_id, sent_row

FIELDS = {
    "state": SentState,
    "answered_by": (None, msg_id(0)),
    "answer": (Answer.NONE, Answer.ENDED),
    "owes": Owed,
    "recalling": (False, True),
    "reason": ("", "any"),
    "at": (NOW, NOW + DAY),
}
ROWS = [
    sent_row(number, **dict(zip(FIELDS, values, strict=True)))
    for number, values in enumerate(itertools.product(*FIELDS.values()), 1)
]


def ids(*outcomes):
    return {row.msg_id for row in ROWS if outcome_of(row) in outcomes}


@pytest.fixture
async def connection(path):
    async with open_store(path) as store:
        await store.submit([*map(RecordSent, ROWS)], NOW).done()
    with contextlib.closing(sqlite3.connect(path)) as opened:
        yield opened


async def test_sql_agrees_with_the_core_on_every_row(connection):
    found = dict(connection.execute(f"SELECT msg_id, {OUTCOME} FROM outbox"))  # noqa: S608
    assert found == {row.msg_id: outcome_of(row) for row in ROWS}
    assert set(found.values()) == set(Outcome)


async def test_an_unknown_outcome_is_never_counted_or_listed_as_failed(connection):
    def stages(*outcomes):
        return {count.stage for count in count_messages(connection, json.dumps([*ids(*outcomes)]), NOW + DAY)}

    assert stages(Outcome.UNCONFIRMED) == {"unknown"}
    assert stages(Outcome.UNKNOWN) == {"queued"}
    assert stages(Outcome.FAILED, Outcome.EXPIRED, Outcome.ENDED) == {"failed"}
    assert ids_with_outcome(connection, "failed", "alpha") == ids(Outcome.FAILED, Outcome.EXPIRED, Outcome.ENDED)
    assert ids_with_outcome(connection, "unknown", "alpha") == ids(Outcome.UNKNOWN, Outcome.UNCONFIRMED)
