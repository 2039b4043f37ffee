"""Scrubbing removes every copy of a text from the store's files, and only those of the origin's message."""

import pytest

from fleettrio.core.model.actions import KeepBody, RecordSent
from fleettrio.core.model.rows import Erasure
from fleettrio.daemon.store.history.search import Filter
from fleettrio.daemon.store.integrity import check_store, open_read_only
from fleettrio.errors import StoreError
from tests.unit.daemon.store.rows import NOW, WORKER, commit, inbox_row, msg_id, sent_row

SECRET, ME, ORIGIN = b"hunter2", "here", inbox_row(0).from_host


def erasure(number, origin=ORIGIN):
    return Erasure(msg_id(number), origin, NOW, b"", by_sender=True)


def has_secret(path):
    return any(SECRET in each.read_bytes() for each in (path, path.with_name(f"{path.name}-wal")))


async def test_index_words_go_and_other_messages_stay(store, path):
    await store.submit([commit(1, SECRET), *map(commit, range(2, 300))], NOW).done()
    await store.history.update_index(1)
    await store.scrub([erasure(1)], ME)
    await store.history.update_index(1)
    assert not has_secret(path)
    assert await store.message(msg_id(1), WORKER) is None
    assert [entry.body for entry in (await store.history.search(Filter(words="body 299"), 9)).entries] == [b"body 299"]
    check_store(path)


async def test_later_writes_are_redacted(store, path):
    await store.scrub([erasure(1), erasure(2, ME)], ME)
    sent = sent_row(2, about=SECRET.decode(), progress=SECRET.decode(), detail=SECRET.decode())
    await store.submit([commit(1, SECRET), RecordSent(sent, body=SECRET), KeepBody(*sent.key, SECRET)], NOW).done()
    assert not has_secret(path)
    assert await store.message(msg_id(1), WORKER) is None


async def test_another_host_cannot_erase_a_message(store):
    await store.submit([commit(1, SECRET)], NOW).done()
    await store.scrub([erasure(1, "stranger"), erasure(2, "stranger")], ME)
    await store.submit([commit(2, SECRET)], NOW).done()
    assert [each.body for each in await store.messages([(msg_id(1), WORKER), (msg_id(2), WORKER)])] == [SECRET] * 2


async def test_a_rewrite_that_takes_too_long_fails_and_leaves_the_store_usable(store):
    await store.submit([*map(commit, range(1, 300))], NOW).done()
    with pytest.raises(StoreError) as failure:
        await store.scrub([erasure(1)], ME, limit_s=0)
    assert failure.value.reason == "too-large"
    await store.submit([commit(300)], NOW).done()


async def test_a_reader_that_holds_the_wal_prevents_success(store, path):
    await store.submit([commit(1, SECRET)], NOW).done()
    with open_read_only(path) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM bus").fetchall()
        with pytest.raises(StoreError) as failure:
            await store.scrub([erasure(1)], ME)
    assert failure.value.reason == "busy"
    await store.scrub([erasure(1)], ME)
    assert not has_secret(path)
