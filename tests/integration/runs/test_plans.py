"""Tasks that build on each other, with real git and checks."""

import sqlite3

import msgspec
import pytest

from fleettrio.errors import FAILED
from fleettrio.runs.host import edits, views
from fleettrio.runs.model.records import RunError
from fleettrio.runs.runner import main as runner
from fleettrio.runs.runner.agents import Progress
from fleettrio.schema.runs import NewTask
from tests.support.nights import DONE, UnconfinedNight
from tests.support.run_repository import sh

FAILS = (":", Progress(failure="worker-failed"))
CHAIN = {2: [1], 3: [2]}
TESTS_FIRST = "! test -e test || test -e code"


@pytest.fixture
def night(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "POLL_S", 0.05)

    def start(*script, **options):
        steps = [each if isinstance(each, tuple) else (each, DONE) for each in script]
        return UnconfinedNight(tmp_path, monkeypatch, steps, **{"attempts": 1, "tasks": 3} | options)

    return start


def states(run):
    return [(task.state, task.blocked_by) for task in views.page(run.store, "box", 1, 2**20).tasks]


def combined_files(run):
    span = f"{run.request.base} {run.store.run().combined.commit}"
    return sh(run.store.folder / "repo.git", f"git diff --name-only {span}").split()


def test_a_step_starts_from_its_predecessors_and_shows_only_its_own_part(night):
    run = night(("touch a", Progress(answer="Use a.")), ":", ":", "test -e a && touch c", after=CHAIN, check="true")
    assert [(task.state, task.reason) for task in map(run.task, (1, 2))] == [
        ("queued", "agent"),
        ("queued", "earlier-task"),
    ]
    run.work()
    view = run.finish()
    assert [(task.state, task.combined) for task in view.tasks] == [
        ("passed", "yes"),
        ("no-change", None),
        ("passed", "yes"),
    ]
    assert (run.task(3).origin, run.store.task(3).files, view.summary.exit_code) == (run.task(1).commit, ["c"], 0)
    assert run.prompts[1].startswith("Do it.")
    assert all(text in run.prompts[1] for text in ("Task 0", "Task 2", "Use a."))
    with sqlite3.connect(run.store.folder / "run.db") as database:
        assert database.execute("PRAGMA user_version").fetchone() == (3,)
    database.close()


def test_a_failure_blocks_only_what_builds_on_it_until_a_follow_up_succeeds(night):
    failure = (":", Progress(failure="worker-failed", detail="no database"))
    run = night(failure, "touch d", "test ! -e d && touch a", "touch b", "touch c", tasks=4, after=CHAIN)
    view = run.finish()
    assert states(run) == [("failed", []), ("blocked", [1]), ("blocked", [1]), ("unchecked", [])]
    assert (view.look_first, view.summary.exit_code) == (1, FAILED)
    with pytest.raises(RunError) as refusal:
        edits.follow_up(run.store, 2, "Go on.", "")
    assert refusal.value.reason == "blocked"
    edits.follow_up(run.store, 1, "Try again.", "")
    assert [task.combined for task in run.finish().tasks] == ["yes"] * 4
    assert "no database" in run.prompts[2]


def test_a_join_settles_the_conflicts_of_all_its_predecessors_before_its_own_prompt(night):
    steps = (f"echo {name} > log; touch {name}" for name in "abc")
    merge = "sed -i '/^[<=>]/d' log"
    run = night(*steps, merge, merge, "touch d", tasks=4, after={4: [1, 2, 3]}, text="Do part {}.")
    view = run.finish()
    assert [prompt.split(".")[0] for prompt in run.prompts[3:]] == ["Do part 2", "Do part 3", "Do part 4"]
    assert len(run.permits) == 1 + 4  # the agent's trial, and the steps
    assert ([task.combined for task in view.tasks], view.summary.exit_code) == (["yes"] * 4, 0)
    assert sh(run.store.folder / "repo.git", f"git show {view.summary.combined.commit}:log").split() == [*"abc"]
    assert (run.store.task(4).files, run.task(4).kept) == (["d"], [])
    assert (run.task(4).resolved, "-=======" in views.detail(run.store, 4).merge_changes) == (["log"], True)
    folder = run.store.folder / "repo.git"
    assert sh(folder, f"git rev-parse {run.task(4).commit}^") == run.task(4).origin


def test_a_step_may_leave_the_check_failing_for_a_later_one(night):
    script = ("touch test", ":", ":", ":", ":", "touch code", "touch x", "touch y", "test -e code && touch z")
    run = night(*script, tasks=5, after=CHAIN | {5: [1, 4]}, check=f"echo red; {TESTS_FIRST}")
    view = run.finish()
    assert [(task.state, task.combined, task.blocked_by) for task in view.tasks] == [
        ("check-failed", "yes", []),
        ("check-failed", "yes", []),
        ("passed", "yes", []),
        ("passed", "yes", []),
        ("blocked", None, [1]),
    ]
    assert (view.summary.combined.check, "\nred" in run.prompts[2]) == ("passed", True)
    assert run.update(rerun_failed=True).repeated == []
    edits.follow_up(run.store, 1, "Go on.", "")
    run.update()
    assert run.finish().summary.exit_code == 0


def test_a_last_step_that_changes_nothing_does_not_hide_a_failing_check(night):
    run = night("touch test", *[":"] * 5, tasks=2, after={2: [1]}, check=TESTS_FIRST)
    view = run.finish()
    assert [(task.state, task.combined) for task in view.tasks] == [("check-failed", None)] * 2
    assert (view.summary.combined.commit, view.summary.exit_code) == (None, FAILED)


def test_a_plan_can_create_the_project_in_any_of_its_steps(night):
    run = night(
        "touch a", ":", "echo : > setup", "touch c", after=CHAIN, setup="sh setup", check="true", base_check=False
    )
    view = run.finish()
    assert [task.state for task in view.tasks] == ["check-failed", "passed", "passed"]
    assert (view.summary.exit_code, len(view.warnings)) == (0, 1)


@pytest.mark.parametrize(
    ("edit", "expected"),
    [
        (lambda store: edits.erase(store, 1), [("cancelled", []), ("blocked", [1]), ("blocked", [1])]),
        (lambda store: edits.drop(store, 2), [("queued", []), ("cancelled", []), ("cancelled", [])]),
        (edits.stop, [("cancelled", [])] * 3),
    ],
)
def test_no_step_waits_for_one_that_will_never_start(night, edit, expected):
    run = night(after=CHAIN)
    edit(run.store)
    assert states(run) == expected


def test_a_follow_up_comes_after_the_finished_steps_and_belongs_to_its_own(night):
    run = night("touch a", "touch b", "test -e b && touch c", tasks=2, after={2: [1]})
    run.finish()
    assert len({edits.follow_up(run.store, 1, "More.", "key") for _ in range(2)}) == 1
    assert run.update().dropped == []
    assert [(task.after, task.combined) for task in run.finish().tasks] == [([], "yes"), ([1], "yes"), ([2], "yes")]
    edits.drop(run.store, 2)
    view = run.finish()
    assert [(task.after, task.combined) for task in view.tasks] == [([], "yes"), ([1], "dropped"), ([1], "yes")]
    assert (combined_files(run), run.prompts[-1].count("More.")) == (["a", "c"], 1)
    edits.drop(run.store, 1)
    assert [task.combined for task in run.finish().tasks] == ["dropped"] * 3


def test_an_edit_relinks_what_has_not_begun_and_cannot_remove_what_is_built_on(night):
    run = night(
        "touch a",
        "touch b",
        FAILS,
        "touch new",
        "touch c",
        "test -e new -a -e c && touch d",
        tasks=4,
        after=CHAIN | {4: [3]},
    )
    run.finish()
    first, second, _, last = run.request.tasks
    replace = msgspec.structs.replace
    with pytest.raises(RunError) as refusal:
        run.update(tasks=[replace(first, key="typo"), replace(second, after=["typo"]), *run.request.tasks[2:]])
    assert (refusal.value.reason, len(run.store.numbers())) == ("built-on", 4)
    inserted = NewTask("New", "Do it.", "new", [first.key])
    reworded = NewTask("Other", "Do it.", "other", [second.key])
    tasks = [inserted, replace(second, after=["new"]), reworded, replace(last, after=["other"])]
    result = run.update(tasks=tasks, ticked=[first.key])
    assert (result.added, result.dropped) == ([5, 6], [3])
    view = run.finish()
    assert ([task.after for task in view.tasks], view.summary.exit_code) == ([[], [1], [2], [6], [1], [2, 5]], 0)


def test_a_follow_up_without_a_branch_builds_on_the_combined_work_and_outlives_a_drop(night):
    run = night("touch a", FAILS, "test -e a && touch b", tasks=2)
    run.finish()
    edits.follow_up(run.store, 2, "Build on it.", "")
    assert [task.combined for task in run.finish().tasks] == ["yes", "yes"]
    edits.drop(run.store, 1)
    assert [task.combined for task in run.finish().tasks] == ["dropped", "yes"]


def test_a_failed_step_that_is_ticked_is_skipped_but_its_predecessors_are_not(night):
    run = night("touch a", FAILS, "test -e a && touch c", after=CHAIN)
    run.finish()
    first, second, last = run.request.tasks
    run.update(tasks=[last], ticked=[first.key, second.key])
    assert [(task.after, task.combined) for task in run.finish().tasks] == [([], "yes"), ([1], "dropped"), ([1], "yes")]


def test_a_step_that_returns_without_its_predecessor_is_done_again(night):
    run = night("touch a", "touch b", "test ! -e a && touch b", tasks=2, after={2: [1]})
    run.finish()
    run.update(tasks=[])
    run.update(tasks=[msgspec.structs.replace(run.request.tasks[1], after=[])])
    assert [task.combined for task in run.finish().tasks] == ["dropped", "yes"]
    assert combined_files(run) == ["b"]


@pytest.mark.parametrize("follow_up", ["rm broken", "rm broken; echo fixed > log"], ids=["clean", "conflict"])
def test_a_step_that_failed_the_check_is_continued_once_its_predecessor_is_mended(night, follow_up):
    first_night = ("touch a", "echo 2 > log; touch broken", ":", "echo 3 >> log; touch c", ":", ":")
    continuation = "test -e c && test ! -e broken && sed -i '/^[<=>2]/d' log" if "log" in follow_up else ":"
    run = night(*first_night, follow_up, continuation, after=CHAIN, check="test ! -e broken")
    assert [task.state for task in run.finish().tasks] == ["passed", "check-failed", "check-failed"]
    edits.follow_up(run.store, 2, "Fix it.", "")
    view = run.finish()
    assert (view.summary.counts, view.summary.exit_code) == ({"passed": 3}, 0)
    assert (combined_files(run), run.task(3).cause) == (["a", "c", "log"], "")
