"""The pages of the tasks of a period."""

import contextlib
import sqlite3

from fleettrio.core.model.actions import RecordSent
from fleettrio.core.model.rows import InboxState
from fleettrio.daemon.store.history.tasks import tasks
from tests.unit.daemon.store.rows import NOW, WORKER, commit, msg_id, sent_row


async def test_each_page_has_the_replies_to_its_tasks_even_to_those_from_before_the_period(store, path):
    old, unanswered = {2, 3, 4, 9}, {3, 7}
    rows = [commit(n, wants_reply=True, state=InboxState.DRAINED, ts=NOW - (n in old), at=NOW - 1) for n in range(12)]
    replies = [sent_row(100 - n, kind="REPLY", sender=WORKER, re=msg_id(n)) for n in range(12) if n not in unanswered]
    await store.submit([*rows, *map(RecordSent, replies)], NOW).done()
    expected = [(msg_id(n), None if n in unanswered else msg_id(100 - n)) for n in range(12) if n != 3]
    with contextlib.closing(sqlite3.connect(path)) as connection:
        for limit in 1, 2, 5, 20:
            found = []
            while page := tasks(connection, NOW, found[-1][:2] if found else ("", ""), [], limit):
                found += page
            assert [(task.msg_id, task.answered_by) for task in found] == expected
