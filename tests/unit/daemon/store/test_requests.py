"""Open requests and their replies in the store."""

import msgspec
import pytest

from fleettrio._accel import leaf_of
from fleettrio.core.model.actions import RecordInbox, RecordSent
from fleettrio.core.model.rows import Answer, InboxState, SentState, Source
from fleettrio.core.state.open_requests import awaits_reply
from fleettrio.daemon.store import open_store
from tests.unit.daemon.store.rows import DAY, LEAD, NOW, TRACE, WORKER, commit, msg_id, sent_row


def reply(number, re):
    fields = {"gid": LEAD, "sender": WORKER, "leaf": leaf_of(b"header", b"done"), "wire_leaf": b"w" * 32}
    return sent_row(number, kind="REPLY", re=msg_id(re), **fields)


@pytest.mark.parametrize("keep_sent", [True, False])
async def test_reply_can_be_resent_until_its_recipients_host_has_it(path, keep_sent):
    row, asked = reply(3, re=1), ([(msg_id(1), WORKER)], [TRACE])
    refused = msgspec.structs.replace(row, state=SentState.FAILED, reason="refused: revoked at a", said_by=Source.PEER)
    held = msgspec.structs.replace(row, state=SentState.HELD, said_by=Source.PEER)
    async with open_store(path, at=NOW, keep_sent=keep_sent) as store:
        await store.submit([RecordSent(row, body=b"done"), RecordSent(reply(4, re=2), body=b"done")], NOW).done()
        await store.submit([RecordSent(refused, row)], NOW).done()
        assert await store.replies(*asked) == [(refused, b"done")]
        assert await store.sent_body(row) == (b"done" if keep_sent else None)
        await store.submit([RecordSent(held, refused)], NOW).done()
        assert await store.replies(*asked) == [(held, b"done" if keep_sent else None)]
        assert (await store.prune(NOW + 20 * DAY)).bodies == 1 + keep_sent


async def test_open_request_is_loaded_and_kept_after_it_has_expired(store):
    states = (SentState.INJECTED, SentState.DRAINED, SentState.UNCONFIRMED, SentState.FAILED)
    variants = [{}, {"wants_reply": False}, {"answer": Answer.ENDED}, {"answered_by": msg_id(99)}]
    fields = [{"wants_reply": True, "state": state, **variant} for state in states for variant in variants]
    rows = [sent_row(number, **each) for number, each in enumerate(fields)]
    expected = [row for row in rows if awaits_reply(row)]
    await store.submit([*map(RecordSent, rows)], NOW).done()
    assert (len(expected), [*(await store.load(NOW + 13 * DAY)).sent]) == (3, expected)
    await store.prune(NOW + 13 * DAY, days=1)
    assert [*reversed(await store.sent_rows(None))] == expected
    assert (await store.load(NOW + 15 * DAY)).sent == ()
    assert (await store.prune(NOW + 15 * DAY, days=1)).sent == 3


async def test_unread_reply_keeps_its_request_and_is_retained_from_when_it_is_read(store):
    request = sent_row(1, state=SentState.DRAINED, wants_reply=True, answered_by=msg_id(2), header=b"header 1")
    request = msgspec.structs.replace(request, leaf=commit(1).row.leaf)
    unread = commit(2, gid=LEAD, kind="REPLY", re=msg_id(1))
    await store.submit([RecordSent(request, body=b"body 1"), unread], NOW).done()
    await store.prune(NOW + 60 * DAY)
    assert (await store.sent_rows(None), await store.sent_body(request)) == ([request], b"body 1")
    read = msgspec.structs.replace(unread.row, state=InboxState.DRAINED, at=NOW + 60 * DAY)
    await store.submit([RecordInbox(read, unread.row)], read.at).done()
    await store.prune(NOW + 73 * DAY)
    assert (await store.message(*read.key)).body == unread.body
    await store.prune(NOW + 75 * DAY)
    assert (await store.inbox_rows(None), await store.sent_rows(None)) == ([], [])


async def test_open_task_is_listed_and_kept_after_it_has_expired(store):
    tasks = [
        commit(1, state=InboxState.INJECTED, wants_reply=True),
        commit(2, state=InboxState.DRAINED, wants_reply=True),
        commit(3, state=InboxState.INJECTED, wants_reply=True, answer=Answer.AUTO),
    ]
    await store.submit(tasks, NOW).done()
    assert await store.unanswered(WORKER, NOW + DAY) == [tasks[0].row]
    for days, left in ((13, [2, 1]), (15, [1]), (34, [])):
        await store.prune(NOW + days * DAY, days=1)
        assert [row.seq for row in await store.inbox_rows(None)] == left
