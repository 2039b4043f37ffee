"""Tasks that conflict, or break the check together, are merged by an agent."""

import os

import pytest

from fleettrio.errors import FAILED
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host import edits, views
from fleettrio.runs.runner import main as runner
from fleettrio.runs.runner.agents import Progress
from fleettrio.runs.runner.workspace import Workspace
from tests.support.nights import DONE, UnconfinedNight
from tests.support.run_repository import sh

KEEP_BOTH = "grep -x '[0-9]*' log | sort -un > new; mv new log"


@pytest.fixture
def night(tmp_path, monkeypatch):
    def start(*script, **options):
        steps = [each if isinstance(each, tuple) else (each, DONE) for each in script]
        return UnconfinedNight(tmp_path, monkeypatch, steps, **{"settle": True, "tasks": 2} | options)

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


def test_settlements_repeat_no_merge_and_keep_the_checkouts_until_the_last_check(night, monkeypatch):
    lines = [f"echo {n} >> log" if n % 2 else f"touch {n}" for n in range(1, 10)]
    run = night(*lines, *[KEEP_BOTH] * 4, tasks=9, base="echo 0 > log", check="true")
    merges, checks = [], []
    merged_tree, verify = Repository._merge_trees, Workspace.verify

    def check(workspace, commit, *arguments, **options):
        verdict = verify(workspace, commit, *arguments, **options)
        checks.append((commit, len(os.listdir(run.store.folder / "checkouts"))))
        return verdict

    monkeypatch.setattr(Repository, "_merge_trees", lambda *given: merges.append(given) or merged_tree(*given))
    monkeypatch.setattr(Workspace, "verify", check)
    assert log_of(run) == ([0, 1, 3, 5, 7, 9], 0)
    tip = run.store.run().combined.commit
    assert (
        len(merges) <= 2 * 9 + 3 * 4
    )  # all tasks at first and at last, and for each settlement its start and two more
    assert ([count for _, count in checks[-9:]], checks[-1][0]) == ([3] * 8 + [1], tip)
    titles = sh(run.store.folder / "repo.git", f"git log --first-parent -9 --format=%s {tip}").splitlines()
    assert titles == [f"Task {n}" for n in reversed(range(9))]


def test_the_later_task_is_blamed_if_a_settled_one_breaks_the_check_with_it(night):
    lines = ("echo 1 > log", "echo 2 | tee log a", "touch b", "echo 4 > log")
    check = "test -e glue || ! test -e a -a -e b"
    run = night(*lines, KEEP_BOTH, "touch glue", KEEP_BOTH, tasks=4, check=check)
    assert log_of(run) == ([1, 2, 4], 0)
    assert [task.settled_for for task in run.store.tasks()] == [[], ["conflict"], ["breaks-check"], ["conflict"]]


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
