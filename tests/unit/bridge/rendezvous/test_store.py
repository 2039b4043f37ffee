import contextlib
import itertools
import sqlite3
import types

import pytest

from fleettrio.bridge.rendezvous.budget import Busy
from fleettrio.bridge.rendezvous.protocol import Receipt, fingerprint, parse_label
from fleettrio.bridge.rendezvous.store import DEFER_S, LEASE_S, RETENTION_S, OverQuota, open_store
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
    for expected in (A, A, B, B, A, B):
        assert store.lease(ALIAS, 1) == [expected]
        clock.now += LEASE_S
    assert store.lease(ALIAS, 1) == []
    clock.now += DEFER_S
    assert store.lease(ALIAS, 1) == [A]


def poll_like_amq(store, bad):
    """Return the names that AMQ's courier delivers in one poll. It drops a batch that it cannot decode completely."""
    batch = store.lease(ALIAS, 20)
    names = [] if set(batch) & set(bad) else [parse_label(data).transfer_id for data in batch]
    for name in names:
        acknowledge(store, name, DIGEST)
    return names


@pytest.mark.parametrize("interval_s", [1, 60])
@pytest.mark.parametrize("position", range(3))
def test_bad_item_neither_defers_nor_reorders_the_rest_of_an_anonymous_batch(store, clock, position, interval_s):
    items = [A, B]
    items.insert(position, bad := item("bad"))
    put(store, *items)
    delivered = poll_like_amq(store, [bad])
    put(store, C)
    clock.now += LEASE_S
    for _ in range(4):
        delivered += poll_like_amq(store, [bad])
        clock.now += interval_s
    assert delivered == ["a", "b", "c"]


def test_hourly_retries_do_not_delay_new_items(store, clock):
    put(store, *(bad := [item(str(number)) for number in range(5)]))
    for _ in range(20):
        poll_like_amq(store, bad)
        clock.now += LEASE_S
    clock.now += DEFER_S
    for data, name in ((A, "a"), (B, "b")):
        assert poll_like_amq(store, bad) == []
        put(store, data)
        assert poll_like_amq(store, bad) == [name]


def test_item_that_exceeds_the_room_is_neither_leased_nor_overtaken(store):
    put(store, A, large := item("large", payload="x" * 1000), B)
    assert store.lease(ALIAS, 20, room=1000) == [A]
    acknowledge(store, "a", DIGEST)
    for _ in range(5):
        with pytest.raises(Busy):
            store.lease(ALIAS, 20, room=1000)
    assert store.lease(ALIAS, 20) == [large, B]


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


def fill(store, alias, size):
    """Push until the quota refuses, and return the number of accepted items."""
    with contextlib.suppress(OverQuota):
        for count in itertools.count():
            put(store, item(f"{alias}{count}", alias, payload="x" * size))
    return count


@pytest.mark.parametrize("size", [0, 2100, 50_000])
def test_aliases_that_nobody_polls_leave_room_for_others(tmp_path, size):
    with open_store(tmp_path / "store.db", capacity=1_000_000) as store:
        store._db.execute("PRAGMA synchronous = OFF")
        assert fill(store, "gone/a", size) > fill(store, "gone/b", size) > 0
        put(store, A)
        assert store.lease(ALIAS, 20) == [A]


@pytest.mark.parametrize("way", ["ack", "expiry", "purge"])
def test_quota_outlasts_a_restart_and_a_refused_batch_but_not_its_items(tmp_path, clock, way):
    options = {"capacity": 1_000_000, "clock": lambda: clock.now}
    with open_store(tmp_path / "store.db", **options) as store:
        count = fill(store, ALIAS, 100_000)
    with open_store(tmp_path / "store.db", **options) as store:
        with pytest.raises(OverQuota):
            put(store, item("z", "far/codex"), A)
        assert store.lease("far/codex", 20) == []
        assert fill(store, ALIAS, 100_000) == count  # a repeated push needs no room
        if way == "ack":
            store.acknowledge([Receipt("committed", f"{ALIAS}{number}", DIGEST) for number in range(count)])
        elif way == "expiry":
            clock.now += RETENTION_S + 1
        else:
            assert store.purge(ALIAS) == count
        assert fill(store, "far/other", 100_000) == count
        put(store, A)


def test_chunks_take_no_quota_and_the_largest_queue_loses_its_own_first(tmp_path):
    with open_store(tmp_path / "store.db", capacity=1_000_000) as store:
        put(
            store,
            oldest := chunk("z", "third/fleettrio"),
            *(chunk(name, payload="x" * 100_000) for name in "abcdefghijk"),
        )
        assert fill(store, "far/fleettrio", 100_000) >= 6
        assert store.lease("third/fleettrio", 20) == [oldest]


def test_purge_deletes_the_messages_chunks_and_lease_of_one_alias(store):
    put(store, A, chunk("b"), message := item("c", "far/fleettrio"))
    store.lease("far/fleettrio", 20)
    assert store.purge("far/fleettrio") == 2
    put(store, message)
    assert (store.lease("far/fleettrio", 20), store.lease(ALIAS, 20)) == ([message], [A])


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
