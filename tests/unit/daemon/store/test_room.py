"""Copying a store onto a disk without room leaves nothing behind, and says how much room it needs."""

import contextlib
import os
import shutil
import sqlite3

import pytest

from fleettrio._util.sizes import format_size
from fleettrio.daemon.store import open_store
from fleettrio.daemon.store.backup import back_up, restore
from fleettrio.daemon.store.repair import repair
from fleettrio.daemon.store.schema import MIGRATIONS, backup_path
from fleettrio.errors import StoreError
from tests.support.small_disks import fill, small_disk
from tests.unit.daemon.store.rows import NOW

pytestmark = pytest.mark.needs_root
SQLITES_OWN = {"store.db-wal", "store.db-shm"}
REWRITES_ALL = (*MIGRATIONS, ("UPDATE setting SET value = randomblob(length(value)) WHERE key = 'large'",))


@pytest.fixture
async def store(tmp_path):
    with small_disk(tmp_path / "disk", "4m") as folder:
        async with open_store(path := folder / "store.db"):
            pass
        with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as connection:
            connection.execute("INSERT INTO setting VALUES ('large', randomblob(700000))")
        yield path


@contextlib.contextmanager
def fails_for_lack_of_room(store, leaving):
    size = store.stat().st_size
    ballast = fill(store.parent, int(leaving * size))
    names, free = set(os.listdir(store.parent)), shutil.disk_usage(store.parent).free
    with pytest.raises(StoreError, match=f"about {format_size(size)} for a copy") as caught:
        yield
    assert caught.value.reason == "disk-full"
    assert set(os.listdir(store.parent)) - SQLITES_OWN == names - SQLITES_OWN
    assert shutil.disk_usage(store.parent).free >= free - 32_768  # SQLite's shared memory
    ballast.unlink()


@pytest.mark.parametrize("leaving", [0.6, 1.4], ids=["copy", "changes"])
async def test_migration(store, leaving):
    with fails_for_lack_of_room(store, leaving):
        async with open_store(store, migrations=REWRITES_ALL):
            pass
    async with open_store(store, migrations=REWRITES_ALL):
        assert backup_path(store, len(MIGRATIONS)).exists()


async def test_migration_whose_disk_fills_during_the_copy(store, monkeypatch):
    monkeypatch.setattr("fleettrio.daemon.store.schema.shutil", PlentyOfRoom)
    with fails_for_lack_of_room(store, 0.6):
        async with open_store(store, migrations=REWRITES_ALL):
            pass


class PlentyOfRoom:
    @staticmethod
    def disk_usage(path):
        return shutil.disk_usage(path)._replace(free=2**40)


async def test_backup_restore_and_repair(store, tmp_path):
    shutil.copy(store, backup := tmp_path / "backup.db")
    with fails_for_lack_of_room(store, 0.6):
        back_up(store, store.with_name("backup.db"), "desk")
    with fails_for_lack_of_room(store, 0.6):
        restore(store, backup, "desk")
    with fails_for_lack_of_room(store, 0.6):
        repair(store, "desk", NOW)
    assert store.read_bytes() == backup.read_bytes()
