"""An acceptance, and the migration of a run, on a full disk."""

import contextlib
import os
import sqlite3

import pytest

from fleettrio._util.transfers import FileError
from fleettrio.config.paths import resolve_paths
from fleettrio.git.projects.packs import opened
from fleettrio.runs.host.store import DATABASE
from fleettrio.runs.laptop.overwrites import _save
from fleettrio.runs.model.records import RunError
from tests.support.repositories import Repo
from tests.support.small_disks import fill, small_disk
from tests.support.stored_runs import stored_run


@pytest.mark.needs_root
def test_failed_copy_leaves_no_folder_and_the_hint_names_the_clone(tmp_path):
    with small_disk(tmp_path / "disk") as disk:
        clone = Repo.new(disk / "shop", readme="x").folder
        (clone / ".env").write_bytes(bytes(100_000))
        copy = clone / ".git/fleettrio-saved/tasks-1"
        ballast = fill(disk, 20_000)
        with pytest.raises(FileError) as caught, opened(clone):
            _save(clone, [".env"], copy)
        assert caught.value.hint == f"free some space on the disk that holds {clone}"

        ballast.unlink()
        assert os.listdir(copy.parent) == []
        _save(clone, [".env"], copy)
        assert os.listdir(copy.parent) == [copy.name]


@pytest.mark.needs_root
def test_run_of_an_earlier_release_is_read_without_room_and_migrated_once_there_is_some(tmp_path):
    with small_disk(tmp_path / "disk") as disk:
        store = stored_run(resolve_paths({"FLEETTRIO_HOME": str(disk)}), Repo.new(tmp_path / "shop", readme="x"))
        with contextlib.closing(sqlite3.connect(store.folder / DATABASE)) as database:
            database.executescript("DROP TABLE evidence; PRAGMA user_version = 2")
        before = (store.folder / DATABASE).read_bytes(), os.listdir(store.folder)

        ballast = fill(disk, 0)
        assert store.task(1).state == "passed"
        with pytest.raises(RunError, match="disk is full"), store.editing_run():
            pass
        assert ((store.folder / DATABASE).read_bytes(), os.listdir(store.folder)) == before

        ballast.unlink()
        with store.editing_run() as run:
            run.branch = "other"
        assert store.run().branch == "other"
