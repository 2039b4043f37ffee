"""Which list may update a run, and what an update does with options and cancelled tasks."""

import shutil

import msgspec
import pytest

from fleettrio.git.projects.packs import opened
from fleettrio.runs.host import edits, starting
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.laptop.source import source_of
from fleettrio.runs.model.records import RunError
from fleettrio.schema.runs import NewTask, RunOptions, RunProfile, RunRequest
from tests.support.e2e.teams import new_project


class Host:
    def __init__(self, tmp_path):
        self.repo = new_project(tmp_path)
        self.folder = tmp_path / "runs"
        self.base = self.repo.head

    def start(self, keys, source="clone/file", operator="laptop", **fields):
        """Return the result for a list with a task for each letter, or the reason for its refusal."""
        request = RunRequest(
            name="tasks",
            project=self.base,
            project_name="project",
            base=self.base,
            tasks=[NewTask(key, key, key) for key in keys],
            options=RunOptions(),
            source=source,
        )
        request = msgspec.structs.replace(request, **fields)
        try:
            return starting.start(self.folder, self.repo.folder, request, [RunProfile("agent", False, False)], operator)
        except RunError as error:
            return error.reason


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path)


@pytest.mark.parametrize(
    ("stored", "keys", "given", "dropped"),
    [
        ("clone/file", "c", {}, [1, 2]),
        ("clone/file", "ab", {"folder": "api"}, None),
        ("clone/file", "ab", {"source": "other/file"}, None),
        ("clone/file", "ac", {"source": "clone/other"}, None),
        ("clone/file", "bc", {"source": "clone/moved", "ticked": ["a"]}, []),
        ("clone/", "c", {"source": "clone/"}, None),
        ("clone/file", "ac", {"source": "", "taken": []}, None),
        ("clone/file", "ac", {"source": "", "operator": "other"}, None),
        ("", "ac", {}, [2]),
        ("", "c", {}, None),
    ],
)
def test_only_its_own_list_updates_a_run(host, stored, keys, given, dropped):
    store = RunStore(host.folder / host.start("ab", stored).id)
    before = [*store.tasks()]
    result = host.start(keys, **{"taken": ["tasks"]} | given)
    if dropped is None:
        assert (result, [*store.tasks()]) == ("other-list", before)
    else:
        assert (result.is_new, result.dropped) == (False, dropped)


def test_lists_with_one_name_update_their_own_runs(host):
    web = host.start("a", "clone/web")
    api = host.start("b", "clone/api", new=True)
    assert [host.start("c", source).id for source in ("clone/web", "clone/api")] == [web.id, api.id]


def test_a_source_survives_a_move_of_the_clone_but_is_not_copied(tmp_path):
    def source(folder, file="tasks.md"):
        with opened(folder) as repo:
            return source_of(repo, folder.resolve() / file)

    folder = new_project(tmp_path).folder
    first = source(folder)
    copy = shutil.copytree(folder, tmp_path / "copy")
    assert first not in (source(copy), source(folder, "src/tasks.md"))
    assert source(folder.rename(tmp_path / "moved")) == first


def test_an_update_never_seems_to_start_cancelled_tasks(host):
    store = RunStore(host.folder / host.start("ab").id)
    with store.editing_run() as run, store.editing(1) as task:
        run.enter("running")
        task.state = "working"
    edits.stop(store)
    assert [host.start(keys, ticked=["a", "b"]) for keys in "ab"] == ["cancelled"] * 2
    assert host.start("abc").cancelled == [1, 2]
    assert host.start("abc", rerun_failed=True).repeated == [1, 2]
    assert not any(task.is_cancelled for task in store.tasks())


def test_unknown_and_invalid_options_are_refused(host):
    assert host.start("a", extra={"later": 1}) == "unknown-option"
    assert host.start("a", extra={"parallel_checks": 0}) == "usage"
