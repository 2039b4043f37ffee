"""The store file: locking, migrations, corruption, a full disk and a killed daemon."""

import contextlib
import functools
import json
import os
import sqlite3
import stat
import subprocess
import sys
import types
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
import trio

from fleettrio.config.paths import filesystem_of
from fleettrio.core.model.actions import RecordSent
from fleettrio.core.model.rows import STARTING, Entity, InboxState, SentState, Source
from fleettrio.daemon.store import Store, open_store
from fleettrio.daemon.store.backup import restore
from fleettrio.daemon.store.errors import REPAIR_FIX
from fleettrio.daemon.store.schema import MIGRATIONS, backup_path
from fleettrio.daemon.store.tables import ENTITY, LEDGER, OUTBOX
from fleettrio.errors import StoreError
from tests.unit.daemon.store.rows import LEAD, NOW, WORKER, commit, inbox_row, msg_id, sent_row

HERE = Path(__file__).parent
NEXT = (*MIGRATIONS, ("ALTER TABLE setting ADD COLUMN note TEXT", "UPDATE setting SET note = 'migrated'"))


def child(script: str, *arguments: object) -> subprocess.Popen[str]:
    env = os.environ | {"PYTHONPATH": os.pathsep.join([str(HERE.parents[2]), *filter(None, sys.path)])}
    command = [sys.executable, str(HERE / script), *map(str, arguments)]
    return subprocess.Popen(command, env=env, stdout=subprocess.PIPE, text=True)


def content(path: Path) -> bytes:
    return path.read_bytes()


def make_file(path: Path, data: bytes) -> None:
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(data)


async def fill(store: Store, written: list[int]) -> None:
    """Commit messages until one fails, appending the number of each successful one to `written`."""
    for number in range(1, 10_000):
        await store.submit([commit(number)], NOW).done()
        written.append(number)


def value(path: Path, sql: str) -> object:
    with contextlib.closing(sqlite3.connect(path)) as connection:
        return connection.execute(sql).fetchone()[0]


async def open_error(path: Path) -> StoreError:
    with pytest.raises(StoreError) as caught:
        async with open_store(path):
            pass
    return caught.value


async def test_files_are_accessible_only_to_owner(store: Store) -> None:
    await store.submit([commit(1)], NOW).done()
    for file in store.path.parent.iterdir():
        assert stat.S_IMODE(file.stat().st_mode) == 0o600


async def test_a_second_daemon_is_refused(store: Store) -> None:
    error = await open_error(store.path)
    assert error.reason == "locked"
    assert f"pid {os.getpid()}" in str(error)
    assert str(store.path) in str(error)
    assert "fleettrio down" in error.hint
    await store.submit([commit(1)], NOW).done()


async def test_closing_store_releases_lock(path: Path) -> None:
    for _ in range(2):
        async with open_store(path) as store:
            await store.probe()


async def test_a_newer_schema_is_refused_unchanged(path: Path) -> None:
    async with open_store(path, migrations=NEXT) as store:
        await store.submit([commit(1)], NOW).done()
    before = content(path)
    error = await open_error(path)
    assert error.reason == "newer-schema"
    assert error.hint
    assert content(path) == before


async def test_migration_makes_backup(path: Path) -> None:
    async with open_store(path, at=NOW) as store:
        await store.submit([commit(1)], NOW).done()
    async with open_store(path, migrations=NEXT) as store:
        assert await store.lookup_inbox([(msg_id(1), WORKER)]) == [inbox_row(1)]
        assert (await store.load()).created_at == NOW
    assert value(path, "SELECT note FROM setting") == "migrated"
    copy = backup_path(path, len(MIGRATIONS))
    assert stat.S_IMODE(copy.stat().st_mode) == 0o600
    async with open_store(copy) as store:
        assert await store.lookup_inbox([(msg_id(1), WORKER)]) == [inbox_row(1, repeat=True)]


async def test_backup_of_a_migration_is_dated_when_the_store_was_last_in_use(path: Path) -> None:
    async with open_store(path, at=NOW):
        pass
    copy, born = backup_path(path, len(MIGRATIONS)), "SELECT value FROM setting WHERE key = 'born'"
    for later in (NOW + 1_000, NOW + 9_000_000):
        async with open_store(path, at=later, migrations=NEXT):
            assert int(value(copy, born)) == later
            await trio.sleep(0.005)
        assert int(value(copy, born)) > later
    copy.write_bytes(b"a damaged copy does not stop the daemon")
    async with open_store(path, migrations=NEXT) as store:
        await store.probe()


async def test_restored_store_doubts_the_failures_that_a_retry_may_have_undone(path: Path) -> None:
    failed = {"state": SentState.FAILED, "said_by": Source.PEER}
    rows = [
        sent_row(1, state=SentState.FAILED, reason="nacked", said_by=Source.OWN),
        sent_row(2, reason="refused: revoked at beta", **failed),
        sent_row(3, reason=STARTING),
        sent_row(4, reason="recipient-gone", **failed),
        sent_row(5, state=SentState.CONFIRMED),
    ]
    async with open_store(path) as store:
        await store.submit([RecordSent(row) for row in rows], NOW).done()
    restore(path, path, "alpha")
    async with open_store(path) as store:
        found = [await store.sent(*row.key) for row in rows]
    assert [row.state for row in found] == [*["unconfirmed"] * 3, "failed", "confirmed"]
    assert found[-1].has_other_copy


async def test_a_migration_that_fails_changes_nothing(path: Path) -> None:
    async with open_store(path) as store:
        await store.submit([commit(1)], NOW).done()
    with pytest.raises(StoreError, match="missing_table"):
        async with open_store(path, migrations=(*NEXT, ("ALTER TABLE missing_table ADD COLUMN x",))):
            pass
    assert value(path, "PRAGMA user_version") == len(MIGRATIONS)
    async with open_store(path) as store:
        assert await store.lookup_inbox([(msg_id(1), WORKER)]) == [inbox_row(1)]


async def test_new_store_has_no_backup(store: Store) -> None:
    assert not list(store.path.parent.glob("*.v*"))


async def test_a_database_of_another_program_is_refused(path: Path) -> None:
    path.parent.mkdir()
    with contextlib.closing(sqlite3.connect(path)) as connection:
        connection.execute("CREATE TABLE theirs(x)")
    assert (await open_error(path)).reason == "foreign"


async def test_a_damaged_file_is_refused_and_kept(path: Path) -> None:
    make_file(path, b"this is no database" * 500)
    error = await open_error(path)
    assert error.reason == "corrupt"
    assert error.hint == REPAIR_FIX
    assert content(path) == b"this is no database" * 500


async def test_a_kill_loses_nothing_that_was_acknowledged(path: Path) -> None:
    process = child("write_until_killed.py", path)
    assert process.stdout is not None
    with process, contextlib.ExitStack() as at_end:
        at_end.callback(process.kill)
        acknowledged = [int(process.stdout.readline()) for _ in range(300)]
        process.kill()
        acknowledged += [int(line) for line in process.stdout if line.endswith("\n")]
    async with open_store(path) as store:
        assert value(path, "PRAGMA integrity_check") == "ok"
        rows = await store.lookup_inbox([(msg_id(number), WORKER) for number in acknowledged])
        assert [row and row.seq for row in rows] == acknowledged
        messages = await store.messages([(msg_id(number), WORKER) for number in acknowledged])
        assert all(messages)
        bodies, ledger = value(path, "SELECT count(*) FROM bus"), value(path, "SELECT count(*) FROM ledger")
        assert bodies == ledger


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    folder = tmp_path / "disk"
    folder.mkdir()
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=2000k,mode=700", "tmpfs", folder], capture_output=True
    )
    if mounted.returncode != 0:
        pytest.skip("this container cannot mount filesystems")
    yield folder
    subprocess.run(["umount", folder], check=True)


@pytest.mark.needs_root
async def test_store_reports_full_disk_and_recovers(small_disk: Path) -> None:
    path, written = small_disk / "store.db", list[int]()
    ballast = small_disk / "ballast"
    make_file(ballast, b"x" * 700_000)
    async with open_store(path) as store:
        with pytest.raises(StoreError) as caught:
            await fill(store, written)
        assert caught.value.reason in {"disk-full", "io"}
        assert caught.value.hint
        assert written
        with pytest.raises(StoreError):
            await store.submit([commit(5000 + n) for n in range(500)], NOW).done()
        failed = written[-1] + 1
        assert await store.lookup_inbox([(msg_id(failed), WORKER)]) == [None]
        ballast.unlink()
        await store.probe()
        await store.submit([commit(failed)], NOW).done()
    async with open_store(path) as store:
        rows = await store.lookup_inbox([(msg_id(number), WORKER) for number in [*written, failed]])
        assert [row and row.seq for row in rows] == [*written, failed]
        assert await store.inbox_rows(None, limit=1) == [inbox_row(failed)]
        assert value(path, "PRAGMA integrity_check") == "ok"


async def test_store_reports_file_size_limit_and_recovers(path: Path) -> None:
    with child("write_until_full.py", path) as process:
        output, _ = process.communicate(timeout=180)
    report = json.loads(output)
    assert report["reason"] in {"disk-full", "io"}
    assert report["written"] > 0
    async with open_store(path) as store:
        assert len(await store.inbox_rows(None, limit=10_000)) == report["written"] + 1
        assert value(path, "PRAGMA integrity_check") == "ok"


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc/self/mounts")
def test_filesystem_of(tmp_path: Path) -> None:
    assert filesystem_of(Path("/proc/self")) == "proc"
    assert filesystem_of(tmp_path / "not" / "there") not in {"", "proc"}


async def test_a_shared_filesystem_is_refused(path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    table = [("/", "ext4"), (str(tmp_path), "autofs"), (str(tmp_path), "nfs4"), (f"{tmp_path}-other", "ext4")]
    mounts = [types.SimpleNamespace(mountpoint=folder, fstype=kind) for folder, kind in table]
    monkeypatch.setattr("psutil.disk_partitions", lambda **_: mounts)
    error = await open_error(path)
    assert "nfs4" in str(error)
    assert "FLEETTRIO_HOME" in error.hint


def insert_into_older_schema(path, table, *rows):
    with contextlib.closing(sqlite3.connect(path)) as connection, connection:
        old = [name for _, name, *_ in connection.execute(f"PRAGMA table_info({table.name})") if name in table.fields]
        columns, marks = ", ".join(f'"{field}"' for field in old), ", ".join(f":{field}" for field in old)
        values = [dict(zip(table.fields, table.values(row), strict=True)) for row in rows]
        connection.executemany(f"INSERT INTO {table.name}({columns}) VALUES ({marks})", values)  # noqa: S608


async def test_entity_from_older_schema_loads_with_defaults(path: Path) -> None:
    async with open_store(path, migrations=MIGRATIONS[:2]):
        pass
    insert_into_older_schema(path, ENTITY, Entity(gid=WORKER, name="worker", salt=b"s" * 16))
    async with open_store(path) as store:
        assert (await store.load()).entities == (Entity(gid=WORKER, name="worker", salt=b"s" * 16),)


async def test_migration_gives_copies_and_unassigned_tasks_their_own_columns(path: Path) -> None:
    copied, task, broadcast = sent_row(1), sent_row(2, pool="role:worker", to=WORKER), sent_row(3, to=WORKER)
    async with open_store(path, migrations=MIGRATIONS[:8]):
        pass
    insert_into_older_schema(path, OUTBOX, copied, task, broadcast)
    with contextlib.closing(sqlite3.connect(path)) as connection, connection:
        connection.execute("UPDATE outbox SET said_by = 'copies' WHERE msg_id = ?", (copied.msg_id,))
    async with open_store(path) as store:
        assert await store.sent_rows(LEAD) == [
            broadcast,
            msgspec.structs.replace(task, to="", is_unassigned=True),
            msgspec.structs.replace(copied, has_other_copy=True),
        ]


async def test_migration_lets_an_open_task_lead_only_if_its_turn_could_answer_it(path: Path) -> None:
    task = functools.partial(inbox_row, state=InboxState.INJECTED, wants_reply=True)
    leading = [task(1, via="tmux", when="idle"), task(2, via="hook", when="now", turn_id="t1")]
    others = [task(3, via="tmux", when="now"), task(4, via="hook", when="idle"), inbox_row(5)]
    async with open_store(path, migrations=MIGRATIONS[:9]):
        pass
    insert_into_older_schema(path, LEDGER, *leading, *others)
    async with open_store(path) as store:
        rows = await store.lookup_inbox([row.key for row in (*leading, *others)])
    assert rows == [*(msgspec.structs.replace(row, leads=True) for row in leading), *others]


async def test_migration_finishes_same_host_messages_that_were_answered(path: Path) -> None:
    answered, queued = (sent_row(number, state=SentState.HELD) for number in (1, 2))
    reply = inbox_row(3, kind="REPLY", re=answered.msg_id, gid=LEAD, sender=WORKER)
    received = [inbox_row(1, state=InboxState.DRAINED, via="pull"), inbox_row(2), reply]
    async with open_store(path, migrations=MIGRATIONS[:6]):
        pass
    insert_into_older_schema(path, OUTBOX, answered, queued)
    insert_into_older_schema(path, LEDGER, *received)
    async with open_store(path) as store:
        unchanged, finished = await store.sent_rows(LEAD)
    assert unchanged == queued
    assert (finished.state, finished.via, finished.answered_by) == (SentState.DRAINED, "pull", reply.msg_id)
