import contextlib
import sqlite3
import types

import pytest

from fleettrio.bridge.rendezvous.protocol import Receipt, fingerprint, parse_label
from fleettrio.bridge.rendezvous.store import DEFER_S, LEASE_S, RETENTION_S, open_store
from fleettrio.errors import StoreError
from tests.support.rendezvous import DIGEST, item

ALIAS = "far/claude"
A, B, C = map(item, "abc")


@pytest.fixture
def clock():
    return types.SimpleNamespace(now=1e9)


@pytest.fixture
def store(tmp_path, clock):
    with open_store(tmp_path / "store.db", clock=lambda: clock.now) as store:
        yield store


def put(store, *items):
    store.put([(parse_label(data), data) for data in items])


def acknowledge(store, transfer_id, digest):
    store.acknowledge([Receipt("committed", transfer_id, digest)])


def test_last_ack_ends_the_lease(store):
    put(store, C, A, C, B)
    assert store.lease(ALIAS, 2) == [C, A]
    acknowledge(store, "c", DIGEST)
    acknowledge(store, "a", "0" * 64)
    assert store.lease(ALIAS, 2) == []
    acknowledge(store, "a", DIGEST.upper())
    assert store.lease(ALIAS, 2) == [B]


def test_lease_excludes_only_other_couriers_of_the_alias(store, clock):
    put(store, A, other := item("z", "far/codex"))
    assert store.lease(ALIAS, 20, "one") == [A]
    assert store.lease(ALIAS, 20, "two") == []
    assert store.lease("far/codex", 20, "two") == [other]
    assert store.lease(ALIAS, 20, "one") == [A]
    clock.now += LEASE_S
    assert store.lease(ALIAS, 20, "two") == [A]


def test_item_is_offered_hourly_after_three_anonymous_leases(store, clock):
    put(store, A, B)
    for expected in (A, A, A, B):
        assert store.lease(ALIAS, 1) == [expected]
        clock.now += LEASE_S
    clock.now += DEFER_S
    assert store.lease(ALIAS, 1) == [A]


def test_long_failure_of_a_named_courier_defers_nothing(store, clock):
    put(store, A, B)
    for _ in range(10):
        assert store.lease(ALIAS, 1, "one") == [A]
        clock.now += LEASE_S


def test_refused_item_is_deferred_without_delaying_the_next(store, clock):
    put(store, A, B)
    for delay in (LEASE_S, LEASE_S, DEFER_S, DEFER_S):
        assert store.lease(ALIAS, 1, "one") == [A]
        assert store.lease(ALIAS, 1, "one", [fingerprint(A)]) == [B]
        clock.now += delay - 1
        assert store.lease(ALIAS, 1, "one") == [B]
        clock.now += 1


def test_deferral_ends_for_another_courier_or_after_another_push(store):
    put(store, A)
    assert store.lease(ALIAS, 1, "one", [fingerprint(A)]) == []
    assert store.lease(ALIAS, 1, "two") == [A]
    assert store.lease(ALIAS, 1, "two", [fingerprint(A)]) == []
    put(store, A)
    assert store.lease(ALIAS, 1, "two") == [A]


def test_forgery_cannot_displace_the_genuine_envelope(store):
    items = [item("a", signature="forged"), item("a", payload_sha256="0" * 64), A]
    put(store, *items)
    assert store.lease(ALIAS, 20) == items


def test_batch_ends_at_the_first_item_that_does_not_fit(store):
    put(store, *(item(name, payload="x" * 9_000_000) for name in "ab"), C)
    assert [parse_label(data).transfer_id for data in store.lease(ALIAS, 20)] == ["a"]


def test_old_items_expire(store, clock):
    put(store, A)
    clock.now += RETENTION_S
    put(store, B)
    clock.now += 1
    assert store.lease(ALIAS, 20) == [B]


def test_full_store_refuses_new_items_until_one_is_acknowledged(tmp_path):
    first, second = (item(name, payload="x" * 600_000) for name in "ab")
    with open_store(tmp_path / "store.db", capacity=1_000_000) as store:
        put(store, first, first)
        with pytest.raises(StoreError) as caught:
            put(store, C, second)
        assert caught.value.reason == "backlog"
        acknowledge(store, "a", DIGEST)
        put(store, second)
        assert store.lease(ALIAS, 20) == [second]


def chunk(name, alias="far/fleettrio", **fields):
    return item(name, alias, source_message_id=f"{name}-chunk", **fields)


def test_messages_overtake_chunks_and_share_their_lease(store):
    first, second, message = chunk("a"), chunk("b"), item("c", "far/fleettrio", source_message_id=7)
    put(store, first, second, message)
    assert store.lease("far/fleettrio", 2) == [message, first]
    acknowledge(store, "c", DIGEST)
    assert store.lease("far/fleettrio", 2) == []
    acknowledge(store, "a", DIGEST)
    assert store.lease("far/fleettrio", 2) == [second]


def test_only_the_daemons_handle_has_chunks(store):
    put(store, lookalike := chunk("z", ALIAS), A)
    assert store.lease(ALIAS, 20) == [lookalike, A]


def test_full_store_deletes_its_oldest_chunks(tmp_path):
    chunks = [chunk(name, payload="x" * 200_000) for name in "abcdef"]
    with open_store(tmp_path / "store.db", capacity=1_000_000) as store:
        put(store, *chunks)
        put(store, message := item("z", payload="x" * 400_000))
        with pytest.raises(StoreError):
            put(store, item("y", payload="x" * 600_000))
        assert (store.lease(ALIAS, 20), store.lease("far/fleettrio", 20)) == ([message], chunks[-2:])


def test_store_is_private_and_exclusive(tmp_path):
    for _ in ("created", "reopened"):
        with open_store(tmp_path / "store.db") as store:
            with pytest.raises(StoreError), open_store(tmp_path / "store.db"):
                pass
            put(store, A)
            assert {file.stat().st_mode & 0o777 for file in tmp_path.iterdir()} == {0o600}


def test_other_files_are_left_untouched(tmp_path):
    (tmp_path / "text").write_text("notes\n")
    with contextlib.closing(sqlite3.connect(tmp_path / "other.db")) as db:
        db.execute("CREATE TABLE notes(text)")
    for file in tmp_path.iterdir():
        before = file.read_bytes()
        with pytest.raises(StoreError), open_store(file):
            pass
        assert file.read_bytes() == before
