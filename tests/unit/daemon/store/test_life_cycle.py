"""Backups, rollback detection, damage and disk space."""

import contextlib
import random
import shutil
import sqlite3

import pytest
import trio

from fleettrio.core.model.actions import RecordClaim, RecordEntity, RecordSent
from fleettrio.core.model.rows import Claim, InboxState, SentState
from fleettrio.daemon.store import open_store
from fleettrio.daemon.store.backup import back_up, restore
from fleettrio.daemon.store.health import StoreHealth
from fleettrio.daemon.store.integrity import check_store
from fleettrio.daemon.store.repair import repair
from fleettrio.daemon.store.rollback import counter_path
from fleettrio.errors import StoreError
from tests.support.store_damage import PAGE_BYTES, alter, zero_page
from tests.unit.daemon.store.rows import DAY, LEAD, NOW, WORKER, commit, entity, msg_id, sent_row

LATER = NOW + 60_000


async def write(path, *actions):
    async with open_store(path, at=NOW) as store:
        await store.submit(actions, NOW).done()


async def load(path):
    async with open_store(path, at=LATER) as store:
        return await store.load(LATER)


async def readable(path, numbers):
    async with open_store(path, at=LATER) as store:
        found = await store.messages([(msg_id(number), WORKER) for number in numbers])
    return [number for number, message in zip(numbers, found, strict=True) if message]


def reason_of(action, *arguments):
    with pytest.raises(StoreError) as raised:
        action(*arguments)
    return raised.value.reason


def incidents(path):
    return [*StoreHealth(path).incidents()]


# --- rollback


async def test_rolled_back_store_doubts_everything_older(path, tmp_path):
    pushed, pulled = entity("pane", gid=WORKER, takes="push"), entity("script", gid=LEAD, takes="pull")
    await write(path, RecordEntity(pushed), RecordEntity(pulled), commit(1), commit(2, gid=LEAD))
    shutil.copy(path, tmp_path / "copy")
    await write(path, RecordClaim(Claim(key="k", holder=WORKER, host="alpha", fence=7, at=NOW, lease=NOW), None))
    shutil.copy(tmp_path / "copy", path)
    contents = await load(path)
    assert incidents(path) == ["rolled-back"]
    assert contents.created_at == LATER
    first, second = contents.inbox
    assert (first.state, first.reason) == (InboxState.INJECTING, "ledger-lost")
    assert (second.state, second.repeat) == (InboxState.WAITING, True)
    assert max(claim.fence for claim in contents.claims) > 7


async def test_copy_from_the_same_run_is_detected_without_a_clean_shutdown(path, tmp_path):
    async with open_store(path, at=NOW) as store:
        await store.submit([commit(1)], NOW).done()
        with contextlib.closing(sqlite3.connect(path)) as connection:
            connection.execute("VACUUM INTO ?", (str(tmp_path / "copy"),))
        await store.submit([commit(2)], NOW).done()
        count_at_crash = counter_path(path).read_bytes()
    counter_path(path).write_bytes(count_at_crash)
    shutil.copy(tmp_path / "copy", path)
    assert (await load(path)).created_at == LATER


async def test_longer_history_of_a_deleted_store_is_still_a_rollback(path, tmp_path):
    for number in range(5):
        await write(path, commit(number))
    path.rename(tmp_path / "old")
    await write(path, commit(9))
    (tmp_path / "old").rename(path)
    await load(path)
    assert incidents(path) == ["recreated", "rolled-back"]


@pytest.mark.parametrize("lose", [lambda path: path.unlink(), lambda path: path.write_bytes(b"")])
async def test_missing_or_empty_store_is_reported(path, lose):
    await write(path, commit(1))
    lose(path)
    await load(path)
    assert incidents(path) == ["recreated"]


@pytest.mark.release_variants
@pytest.mark.parametrize("is_deleted", [True, False])
async def test_latest_time_received_outlives_the_store(path, tmp_path, is_deleted):
    await write(path, commit(1))
    back_up(path, tmp_path / "backup.db", "beta")
    await write(path, commit(2, ts=LATER + DAY), commit(3))
    path.unlink() if is_deleted else restore(path, tmp_path / "backup.db", "beta")
    settings = (await load(path)).settings
    assert settings["received-until"] == settings["highest-wall"] == str(LATER + DAY)


@pytest.mark.parametrize("count", [None, b"", b"\0" * 20, b"1"], ids=["intact", "empty", "garbage", "lagging"])
async def test_current_store_is_not_mistaken_for_an_older_one(path, tmp_path, count):
    for number in range(3):
        await write(path, commit(number))
    if count is not None:
        counter_path(path).write_bytes(count)
    moved = shutil.copytree(path.parent, tmp_path / "moved") / path.name
    assert (await load(moved)).created_at == NOW
    assert incidents(moved) == []


# --- backup and restore


async def test_backup_is_consistent_while_the_store_is_written(path, tmp_path):
    target = tmp_path / "backup.db"
    async with open_store(path, at=NOW) as store, trio.open_nursery() as nursery:

        async def keep_writing():
            for number in range(1, 100_000):
                await store.submit([commit(number)], NOW).done()

        await store.submit([commit(0)], NOW).done()
        nursery.start_soon(keep_writing)
        await trio.to_thread.run_sync(back_up, path, target, "beta")
        nursery.cancel_scope.cancel()
    assert target.stat().st_mode & 0o777 == 0o600
    assert sorted(file.name for file in tmp_path.iterdir()) == ["backup.db", "state"]
    elsewhere = tmp_path / "new" / "store.db"
    assert restore(elsewhere, target, "beta") is None
    contents = await load(elsewhere)
    numbers = [row.seq for row in contents.inbox]
    assert numbers == [*range(len(numbers))] != []
    assert await readable(elsewhere, numbers) == numbers
    assert (contents.created_at, incidents(elsewhere)) == (LATER, [])


async def test_restore_keeps_the_replaced_store_with_its_wal(path, tmp_path):
    await write(path, commit(1))
    back_up(path, tmp_path / "backup.db", "beta")
    async with open_store(path, at=NOW) as store:
        await store.submit([commit(2)], NOW).done()
        assert reason_of(restore, path, tmp_path / "backup.db", "beta") == "locked"
        crashed = shutil.copytree(path.parent, tmp_path / "crashed") / path.name
    kept = restore(crashed, tmp_path / "backup.db", "beta")
    assert await readable(crashed, [1, 2]) == [1]
    assert await readable(kept, [1, 2]) == [1, 2]


@pytest.mark.parametrize(
    ("spoil", "host", "reason"),
    [
        (lambda _: None, "alpha", "other-host"),
        (lambda file: file.write_bytes(b""), "beta", "foreign"),
        (lambda file: file.write_bytes(b"text" * 999), "beta", "corrupt"),
        (lambda file: file.write_bytes(file.read_bytes()[:-PAGE_BYTES]), "beta", "corrupt"),
        (lambda file: alter(file, b"body 1"), "beta", "corrupt"),
    ],
)
async def test_unusable_backup_is_refused_and_changes_nothing(path, tmp_path, spoil, host, reason):
    await write(path, commit(1))
    back_up(path, tmp_path / "backup.db", "beta")
    spoil(tmp_path / "backup.db")
    before = path.read_bytes(), sorted(path.parent.iterdir())
    assert reason_of(restore, path, tmp_path / "backup.db", host) == reason
    assert (path.read_bytes(), sorted(path.parent.iterdir())) == before


async def test_damaged_store_does_not_overwrite_a_backup(path, tmp_path):
    await write(path, commit(1))
    back_up(path, tmp_path / "backup.db", "beta")
    good = (tmp_path / "backup.db").read_bytes()
    alter(path, b"body 1")
    assert reason_of(back_up, path, tmp_path / "backup.db", "beta") == "corrupt"
    assert (tmp_path / "backup.db").read_bytes() == good


# --- damage


@pytest.mark.parametrize(
    "damage", [lambda path: zero_page(path, b"large" * 1000), lambda path: alter(path, b"THE END")]
)
async def test_one_damaged_body_is_found_skipped_and_repaired(path, damage):
    await write(path, commit(1), commit(2, b"large" * 12_000 + b"THE END"), commit(3))
    check_store(path)
    damage(path)
    assert reason_of(check_store, path) == "corrupt"
    assert await readable(path, [1, 2, 3]) == [1, 3]
    assert incidents(path) == ["corrupt"]
    assert not repair(path, "beta", LATER).lost_state
    check_store(path)
    assert await readable(path, [1, 2, 3]) == [1, 3]
    contents = await load(path)
    assert (len(contents.inbox), contents.created_at, incidents(path)) == (3, NOW, [])


async def test_store_opens_with_two_erased_pages_of_bodies(path):
    numbers = range(200)
    await write(path, *(commit(number, b"<%d>" % number + b"x" * 1000) for number in numbers))
    zero_page(path, b"<50>")
    zero_page(path, b"<150>")
    sound = await readable(path, numbers)
    assert 184 <= len(sound) < 200
    assert len((await load(path)).inbox) == 200
    repair(path, "beta", LATER)
    assert await readable(path, numbers) == sound


@pytest.mark.parametrize("seed", [*range(9), *(pytest.param(seed, marks=pytest.mark.release) for seed in range(9, 30))])
async def test_repair_always_leaves_a_store_that_opens(path, seed):
    await write(path, RecordEntity(entity("w")), *(commit(number, b"x" * 500) for number in range(200)))
    data, chance = bytearray(path.read_bytes()), random.Random(seed)
    start = 0 if seed < 3 else chance.randrange(len(data) // PAGE_BYTES) * PAGE_BYTES
    data[start : start + PAGE_BYTES] = (bytes(PAGE_BYTES), chance.randbytes(PAGE_BYTES), b"")[seed % 3]
    path.write_bytes(data)
    repaired = repair(path, "beta", LATER)
    assert repaired.damaged_file.read_bytes() == data
    check_store(path)
    contents = await load(path)
    assert len(contents.inbox) == 200 or contents.created_at == LATER


# --- retention and disk space


@pytest.mark.parametrize("is_from_release", [False, True])
async def test_pruning_shrinks_the_file(path, is_from_release):
    await write(path, *(commit(n, b"x" * 10_000, state=InboxState.DRAINED, notified=True) for n in range(600)))
    if is_from_release:
        with contextlib.closing(sqlite3.connect(path)) as connection:
            connection.executescript("PRAGMA auto_vacuum = NONE; VACUUM")
    before = path.stat().st_size
    async with open_store(path, at=NOW) as store:
        assert (await store.prune(NOW + 60 * DAY)).inbox == 600
    assert path.stat().st_size < before / 8


async def test_retention_setting_limits_bodies_and_sent_messages_but_not_deduplication(store):
    alive = {"expires_at": NOW + 14 * DAY, "notified": True}
    sent = RecordSent(sent_row(3, state=SentState.DRAINED))
    await store.submit([commit(1, state=InboxState.DRAINED, **alive), commit(2, **alive), sent], NOW).done()
    assert (await store.prune(NOW + 3 * DAY)).is_empty
    pruned = await store.prune(NOW + 3 * DAY, days=2)
    assert (pruned.bodies, pruned.sent, pruned.inbox) == (1, 1, 0)
    assert [bool(message) for message in await store.messages([(msg_id(n), WORKER) for n in (1, 2)])] == [False, True]
    assert incidents(store.path) == []


async def test_longer_retention_keeps_sent_messages(store):
    await store.submit([RecordSent(sent_row(1, state=SentState.DRAINED)), RecordSent(sent_row(2))], NOW).done()
    assert (await store.prune(NOW + 60 * DAY, days=90)).sent == 0
    assert (await store.prune(NOW + 91 * DAY, days=90)).sent == 2


async def test_commits_ask_for_a_full_flush(store):
    ticket = store._writer.submit(lambda connection: connection.execute("PRAGMA fullfsync").fetchone())
    assert await ticket.done() == (1,)
