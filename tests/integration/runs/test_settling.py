"""Tasks that conflict, or break the check together, are merged by an agent."""

import pytest

from fleettrio.errors import FAILED
from fleettrio.runs.host import edits, views
from fleettrio.runs.runner import main as runner
from fleettrio.runs.runner.agents import Progress
from tests.support.nights import DONE, Night
from tests.support.run_repository import sh

KEEP_BOTH = "grep -x '[0-9]*' log | sort -un > new; mv new log"


@pytest.fixture
def night(tmp_path, monkeypatch):
    def start(*script, **options):
        steps = [each if isinstance(each, tuple) else (each, DONE) for each in script]
        return Night(tmp_path, monkeypatch, steps, **{"settle": True, "tasks": 2} | options)

    return start


def log_of(run):
    view = run.finish()
    lines = sh(run.store.folder / "repo.git", f"git show {view.summary.combined.commit}:log").split()
    return [*map(int, lines)], view.summary.exit_code


def test_ten_tasks_that_append_to_one_file_are_all_combined_and_a_drop_keeps_the_others(night):
    appends = [(f"echo {n} >> log", Progress(answer=f"Added {n}.")) for n in range(1, 11)]
    run = night(*appends, *[KEEP_BOTH] * 12, tasks=10, base="echo 0 > log")
    assert log_of(run) == ([*range(11)], 0)
    detail = views.detail(run.store, 2)
    assert (detail.task.settled, detail.task.attempts, detail.task.answer) == (True, 1, "Added 2.")
    assert (detail.settlement, "-=======" in detail.merge_changes) == (DONE.answer, True)
    assert "\nlog\n" in run.prompts[10]
    edits.drop(run.store, 7)
    assert log_of(run) == ([n for n in range(11) if n != 7], 0)
    assert len(run.prompts) == 22


@pytest.mark.parametrize(
    "settlement",
    [
        [(":", Progress(failure="error"))],
        ["git checkout -q --theirs log", ":"],
        [f"{KEEP_BOTH}; echo x >> log", ":", ":"],
    ],
    ids=["fails", "takes the other side", "fails the check"],
)
def test_a_settlement_without_success_leaves_the_task_as_it_was(night, settlement):
    run = night("echo 1 > log", "echo 2 > log", *settlement, check="! grep x log")
    run.work()
    before = run.task(2)
    view = run.finish()
    task = view.tasks[1]
    assert (task.state, task.commit, task.origin, task.settled) == ("passed", before.commit, before.origin, False)
    assert (task.combined, task.conflicts, task.conflicts_with) == ("conflict", ["log"], [1])
    assert (view.summary.exit_code, len(run.prompts)) == (FAILED, 2 + len(settlement))


def test_a_task_that_breaks_the_check_is_settled_with_its_output(night):
    run = night("touch a", "touch b", "touch glue", check="test -e glue || ! test -e a -a -e b || ! echo needs glue")
    view = run.finish()
    assert [(task.combined, task.settled) for task in view.tasks] == [("yes", False), ("yes", True)]
    assert "\nneeds glue" in run.prompts[2]


def test_one_settlement_brings_in_a_whole_chain(night):
    run = night("echo 1 > log", "echo 2 > log", "echo 3 >> log", KEEP_BOTH, tasks=3, after={3: [2]})
    assert log_of(run) == ([1, 2, 3], 0)


def test_a_follow_up_of_a_settled_task_is_done_again_if_the_other_task_is_dropped(night):
    run = night("echo 1 > log", "echo 2 > log", KEEP_BOTH, "echo 3 >> log", "echo 3 >> log")
    run.finish()
    edits.follow_up(run.store, 2, "Add 3.", "")
    assert log_of(run) == ([1, 2, 3], 0)
    edits.drop(run.store, 1)
    assert log_of(run) == ([2, 3], 0)


def test_a_stop_ends_the_settlements_and_keeps_the_results(night, monkeypatch):
    run = night("echo 1 > log", "echo 2 > log", "echo 3 > log", KEEP_BOTH, KEEP_BOTH, tasks=3)
    queue = runner.queue_settlement
    monkeypatch.setattr(runner, "queue_settlement", lambda store: queue(store) and edits.stop(store))
    view = run.finish()
    assert [(task.state, task.combined) for task in view.tasks] == [
        ("unchecked", combined) for combined in ("yes", "conflict", "conflict")
    ]
    assert (view.summary.state, len(run.prompts)) == ("finished", 3)
    monkeypatch.setattr(runner, "queue_settlement", queue)
    run.update(rerun_failed=True)
    assert log_of(run) == ([1, 2, 3], 0)
