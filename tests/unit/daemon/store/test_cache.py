"""Answers from the write cache match the contents of the database."""

import random
from pathlib import Path

import pytest

from fleettrio.core.model.actions import RecordInbox, RecordKey, RecordSent
from fleettrio.core.model.rows import Key
from fleettrio.daemon.store import Store, cache, open_store
from fleettrio.daemon.store.cache import WriteCache
from tests.unit.daemon.store.rows import LEAD, NOW, WORKER, commit, inbox_row, msg_id, sent_row


@pytest.mark.parametrize("seed", range(20))
def test_cache_never_reports_stored_id_as_new(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache, "MAX_IDS", 8)
    rng = random.Random(seed)
    write_cache, written, answers = WriteCache(), set[Key](), set[bool]()
    for _ in range(400):
        key = (msg_id(rng.randrange(60)), WORKER)
        match rng.choice(("write", "write", "ask", "ask", "ask", "restart")) if rng.random() < 0.9 else "find":
            case "write":
                write_cache.add([RecordInbox(inbox_row(0, msg_id=key[0]))])
                written.add(key)
            case "restart" if rng.random() < 0.2:
                write_cache = WriteCache()
            case "find":
                write_cache.prime(max((known for known, _ in written), default=msg_id(0)))
            case "ask":
                is_new = write_cache.is_new(key)
                assert not (is_new and key in written)
                answers.add(is_new)
    assert answers == {True, False}


async def test_lookup_finds_rows_from_current_and_previous_process(path: Path) -> None:
    async with open_store(path, at=NOW) as store:
        await store.submit([commit(1), commit(5)], NOW).done()
    async with open_store(path, at=NOW) as store:
        await store.submit([commit(7)], NOW).done()
        rows = await store.lookup_inbox([(msg_id(number), WORKER) for number in (1, 2, 5, 6, 7, 8)])
        assert [row and row.msg_id for row in rows] == [msg_id(1), None, msg_id(5), None, msg_id(7), None]


async def test_evicted_bodies_are_read_from_disk(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    keys = [(msg_id(number), WORKER) for number in range(1, 6)]
    written = [commit(number) for number in range(1, 6)]
    await store.submit(written[:3], NOW).done()
    monkeypatch.setattr(cache, "MAX_BYTES", 200)
    await store.submit(written[3:], NOW).done()
    messages = [await store.message(*key) for key in keys]
    assert messages == await store.messages(keys)
    assert [message and (message.header, message.body) for message in messages] == [(w.header, w.body) for w in written]


@pytest.mark.parametrize("max_keys", [2, 100])
async def test_every_used_key_is_found_and_a_new_one_needs_no_query(path, monkeypatch, max_keys) -> None:
    monkeypatch.setattr(cache, "MAX_KEYS", max_keys)
    monkeypatch.setattr("fleettrio.daemon.store.store.MAX_KEYS", max_keys)
    expected = {"new": ()}
    for numbers in (range(3), range(3, 6)):
        async with open_store(path, at=NOW) as store:
            for number in numbers:
                key, row = f"kéy\0{number}", sent_row(number)
                await store.submit([RecordSent(row), RecordKey(key, LEAD, (row.msg_id,))], NOW).done()
                expected[key] = (row,)
                assert await store.rows_by_key(expected, LEAD) == expected
    if max_keys > len(expected):
        assert await store.rows_by_key({"new"}, LEAD) == {"new": ()}, "a query would fail, since the store is closed"
