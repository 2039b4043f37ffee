"""What this user may not read is never taken for missing."""

import pytest

from fleettrio.config.paths import resolve_paths
from fleettrio.daemon.agents.launch.projects import Projects
from fleettrio.daemon.store.integrity import check_store
from fleettrio.daemon.store.snapshot import pending_work
from fleettrio.daemon.upkeep.scrubbing import _other_files
from fleettrio.errors import StoreError
from fleettrio.integrations import reply_spool
from fleettrio.runs.host import upkeep, views
from fleettrio.runs.host.store import run_folders
from tests.support.e2e.teams import new_project
from tests.support.permissions import denied
from tests.support.stored_runs import stored_run


@pytest.fixture(scope="module")
def paths(tmp_path_factory):
    return resolve_paths({"FLEETTRIO_HOME": str(tmp_path_factory.mktemp("home"))})


@pytest.fixture(scope="module")
def store(paths, tmp_path_factory):
    return stored_run(paths, new_project(tmp_path_factory.mktemp("project")))


@pytest.mark.parametrize("name", [".", "run.db"])
def test_run_is_listed_with_the_remedy_and_an_erasure_names_it(paths, store, name):
    with denied(store.folder / name):
        assert run_folders(paths.runs_dir) == [store.folder]
        assert views.unreadable(store, "box").id == store.folder.name
        assert upkeep.erase_tasks(paths.runs_dir, {"1234"}) == [store.folder]
        hint = upkeep.damage_of(store).hint
    assert ("owner" in hint, "rm -rf" in hint) == (True, False)
    assert upkeep.damage_of(store) is None


def test_run_with_work_that_was_set_aside_is_not_removed(store):
    (store.folder / "set-aside/agent").mkdir(parents=True)
    with denied(store.folder / "set-aside"), pytest.raises(PermissionError):
        upkeep.may_remove(store, is_named=True)


@pytest.mark.parametrize("read", [check_store, pending_work])
def test_store_is_neither_intact_nor_empty(tmp_path, read):
    (tmp_path / "store.db").touch()
    with denied(tmp_path), pytest.raises(StoreError, match="Permission denied"):
        read(tmp_path / "store.db")


def test_erasure_does_not_overlook_a_spool(paths, tmp_path):
    (spool := paths.state_dir / reply_spool.FOLDER).mkdir(parents=True)
    with denied(spool), pytest.raises(PermissionError):
        _other_files(paths, tmp_path)


@pytest.mark.parametrize("hidden", ["shop/.git/worktrees", "trees"])
def test_project_with_a_worktree_is_still_needed(tmp_path, hidden):
    (project := tmp_path / "shop").mkdir()
    (record := project / ".git/worktrees/one").mkdir(parents=True)
    (tmp_path / "trees/one").mkdir(parents=True)
    (record / "gitdir").write_text(f"{tmp_path}/trees/one/.git\n")
    with denied(tmp_path / hidden):
        assert Projects(tmp_path / "projects", {})._has_worktree(project)
