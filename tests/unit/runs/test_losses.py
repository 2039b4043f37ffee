"""What a drop says that it costs, beforehand and afterwards, and the changes to many tasks at once."""

from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from fleettrio.runs.host import edits
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model.patches import Form, Patch, Span
from fleettrio.runs.model.records import Run, Task
from fleettrio.schema.runs import ChangeTask, RunOptions

PASSED = {"state": "passed", "combined": "yes"}
SETTLED = PASSED | {
    "is_settled": True,
    "forms": [Form(of=Span("x", "c2"), span=Span("c1", "s"), onto="x", against=[1])],
}
DROPPED = "task 1 is dropped"


def new_store(folder, tasks):
    folder.mkdir(exist_ok=True)
    store = RunStore(folder)
    names = ("id", "name", "stem", "project", "project_name", "base", "operator_host", "check_profile")
    store.create(Run(**dict.fromkeys(names, "x"), options=RunOptions(), agents=[], state="running"))
    with store.transaction():
        for number, fields in enumerate(tasks, 1):
            work = {"commit": f"c{number}", "patches": [Patch("x", f"c{number}", "x")]}
            store.put(Task(n=number, key=str(number), title="", text="", **work, **fields))
    return store


@pytest.mark.parametrize(
    ("tasks", "n", "expected"),
    [
        ([PASSED, PASSED], 1, [DROPPED]),
        ([PASSED | {"combined": "dropped", "dropped_by": "review"}], 1, [DROPPED]),
        ([PASSED, {"after": [1]}], 1, ["tasks 1,2 are dropped", "task 2 is cancelled"]),
        ([PASSED, SETTLED], 1, [DROPPED, "task 2 is no longer settled"]),
        ([PASSED, SETTLED, PASSED | {"after": [2]}, {"after": [3]}], 1, [DROPPED, "task 2 is no longer settled"]),
        ([PASSED, SETTLED, PASSED], 3, ["task 3 is dropped"]),
        (
            [{"state": "check-failed", "is_left_failing": True}, PASSED | {"after": [1]}],
            2,
            ["task 2 is dropped", "task 1 is left out of the combined branch too"],
        ),
    ],
)
def test_a_dry_run_changes_nothing_and_says_what_the_drop_then_says(tmp_path, tasks, n, expected):
    store = new_store(tmp_path, tasks)
    before = [store.run(), *store.tasks()]
    drop = ChangeTask("", "", n, "drop")
    assert edits.change(store, replace(drop, dry_run=True)).split("\n") == expected
    assert [store.run(), *store.tasks()] == before
    assert edits.change(store, drop).split("\n") == expected
    assert store.task(n).dropped_by == "review"


@pytest.mark.parametrize(
    "changes",
    [
        [("drop", [4, 3, 6, 7])],
        [("again", [1, 2, 4, 6])],
        [("again", [4, 3, 2, 1])],
        [("drop", [2, 6]), ("again", [2, 3, 4, 6])],
        [("again", [1, 2]), ("drop", [3, 4, 9])],
    ],
)
def test_a_change_to_many_tasks_equals_one_for_each_but_reads_the_graph_no_more_often(tmp_path, changes):
    chain = [PASSED | {"after": [n] * (n > 0)} for n in range(4)]
    together, apart = (new_store(tmp_path / name, [*chain, {"after": [4]}, PASSED, PASSED]) for name in "ab")
    for action, (first, *others) in changes:
        together.graph, apart.graph = Mock(wraps=together.graph), Mock(wraps=apart.graph)
        request = ChangeTask("", "", first, action, "More.", "key")
        edits.change(together, replace(request, others=others))
        edits.change(apart, request)
        assert together.graph.call_count <= apart.graph.call_count
        for n in others:
            edits.change(apart, replace(request, n=n, key=f"key-{n}"))
        assert [*together.tasks()] == [*apart.tasks()]
