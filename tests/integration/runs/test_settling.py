"""Tasks that conflict, or break the check together, are merged by an agent."""

import os

import pytest

from fleettrio.errors import FAILED
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host import edits, views
from fleettrio.runs.runner import combining
from fleettrio.runs.runner import main as runner
from fleettrio.runs.runner.agents import Progress
from fleettrio.runs.runner.workspace import Workspace
from tests.support.nights import DONE, UnconfinedNight
from tests.support.run_repository import sh

KEEP_BOTH = "grep -x '[0-9]*' log | sort -un > new; mv new log"
FAILS = (":", Progress(failure="error"))


@pytest.fixture
def night(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "POLL_S", 0.05)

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
    assert len(run.permits) == 1 + 10 + 1  # the agent's trial, the tasks, and all settlements
    edits.drop(run.store, 7)
    assert log_of(run) == ([n for n in range(11) if n != 7], 0)
    assert len(run.prompts) == 22


def test_settlements_repeat_no_merge_and_share_the_check_of_the_tip(night, monkeypatch):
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
    # All tasks at first and at last, and for each settlement its start and two more.
    assert len(merges) <= 2 * 9 + 3 * 4
    assert (len(checks), checks[-1]) == (1 + 9 + 1, (tip, 1))
    titles = sh(run.store.folder / "repo.git", f"git log --first-parent -9 --format=%s {tip}").splitlines()
    assert titles == [f"Task {n}" for n in reversed(range(9))]


def test_the_later_task_is_blamed_if_a_settled_one_breaks_the_check_with_it(night):
    lines = ("echo 1 > log", "echo 2 | tee log a", "touch b", "echo 4 > log")
    check = "test -e glue || ! test -e a -a -e b || ! echo needs glue"
    run = night(*lines, KEEP_BOTH, KEEP_BOTH, "touch glue", tasks=4, check=check, text="Do part {}.")
    assert log_of(run) == ([1, 2, 4], 0)
    assert [prompt.split(".")[0] for prompt in run.prompts[4:]] == ["Do part 2", "Do part 4", "Do part 3"]
    assert ([run.task(n).settled for n in range(1, 5)], "\nneeds glue" in run.prompts[-1]) == (
        [False, *[True] * 3],
        True,
    )


@pytest.mark.parametrize(
    ("settlement", "expected"),
    [
        ([FAILS], ("conflict", ["log"], [1])),
        ([f"{KEEP_BOTH}; echo x >> log", ":", ":", ":"], ("breaks-check", [], [])),
    ],
    ids=["fails", "fails the check"],
)
def test_a_settlement_without_success_leaves_the_task_as_it_was(night, settlement, expected):
    run = night("echo 1 > log", "echo 2 > log", *settlement, check="! grep x log")
    run.work()
    before = run.task(2)
    assert log_of(run) == ([1], FAILED)
    task = run.task(2)
    assert (task.state, task.commit, task.origin, task.settled) == ("passed", before.commit, before.origin, False)
    assert (task.combined, task.conflicts, task.conflicts_with) == expected
    assert len(run.prompts) == 2 + len(settlement)


def test_one_settlement_brings_in_a_whole_chain(night):
    run = night("echo 1 > log", "echo 2 > log", "echo 3 >> log", KEEP_BOTH, tasks=3, after={3: [2]})
    assert log_of(run) == ([1, 2, 3], 0)


def test_a_follow_up_of_a_settled_task_is_replayed_if_the_other_task_is_dropped(night):
    run = night("echo 1 > log", "echo 2 > log", KEEP_BOTH, "echo 3 >> log")
    run.finish()
    edits.follow_up(run.store, 2, "Add 3.", "")
    assert log_of(run) == ([1, 2, 3], 0)
    edits.drop(run.store, 1)
    assert (log_of(run), len(run.prompts)) == (([2, 3], 0), 4)


def test_a_dropped_line_that_a_merge_brings_back_is_named_once_and_then_fails_it(night):
    first_night = ("echo 1 >> log", FAILS, "touch other", "echo 2 >> log")
    keeps_both = (KEEP_BOTH, ":")
    run = night(*first_night, *keeps_both, KEEP_BOTH, "sed -i /1/d log", tasks=3, attempts=1, base="echo 0 > log")
    run.finish()
    edits.follow_up(run.store, 2, "Build on the others.", "")
    assert log_of(run) == ([0, 1, 2], 0)

    reminder = "The removal of these lines by other work:\nlog: 1\n"
    edits.drop(run.store, 1)
    assert (log_of(run), len(run.prompts), reminder in run.prompts[-1]) == (([0], FAILED), 6, True)
    edits.follow_up(run.store, 2, "Try again.", "")
    assert (log_of(run), len(run.prompts), reminder in run.prompts[-1]) == (([0, 2], 0), 8, True)


def test_a_stop_ends_the_settlements_and_keeps_the_results(night, monkeypatch):
    run = night("echo 1 > log", "echo 2 > log", "echo 3 > log", KEEP_BOTH, KEEP_BOTH, tasks=3)
    queue = combining.queue_settlement

    def queue_and_stop(store, *arguments):
        queue(store, *arguments)
        edits.stop(store)

    monkeypatch.setattr(combining, "queue_settlement", queue_and_stop)
    view = run.finish()
    assert [(task.state, task.combined) for task in view.tasks] == [
        ("unchecked", combined) for combined in ("yes", "conflict", "conflict")
    ]
    assert (view.summary.state, len(run.prompts)) == ("finished", 3)
    monkeypatch.setattr(combining, "queue_settlement", queue)
    run.update(rerun_failed=True)
    assert log_of(run) == ([1, 2, 3], 0)


class TestLockFiles:
    TASKS = tuple(f"echo {name} > {name}.dep; echo {name} >> uv.lock" for name in "abc")
    REGENERATE = "cat *.dep > uv.lock"

    def locked(self, run):
        """Return the exit code, and the combined dependencies, all of which the lock file must have."""
        summary = run.finish().summary
        folder = run.store.folder / "repo.git"
        names = sh(folder, f"git ls-tree --name-only {summary.combined.commit}").split()
        dependencies = [name.removesuffix(".dep") for name in names if name.endswith(".dep")]
        assert sh(folder, f"git show {summary.combined.commit}:uv.lock").split() == dependencies
        return summary.exit_code, "".join(dependencies)

    def test_those_of_all_tasks_are_regenerated_in_one_last_turn(self, night):
        tasks = (f"{line}; echo {n} > log" for n, line in enumerate(self.TASKS))
        script = (KEEP_BOTH, KEEP_BOTH, self.REGENERATE)
        run = night(*tasks, *script, tasks=3, base="touch uv.lock")
        assert self.locked(run) == (0, "abc")
        assert ["uv.lock" in prompt for prompt in run.prompts[3:]] == [False, False, True]
        assert len(run.permits) == 1 + 3 + 1

    def test_no_task_is_combined_with_a_stale_one_if_that_turn_fails(self, night):
        run = night(*self.TASKS, FAILS, tasks=3, base="touch uv.lock")
        assert (self.locked(run), len(run.prompts)) == ((FAILED, "a"), 4)

    def test_a_turn_that_leaves_them_stale_needs_a_decision(self, night):
        run = night(*self.TASKS[:2], ":", base="touch uv.lock")
        view = run.finish()
        assert (view.summary.exit_code, view.tasks[1].decision) == (FAILED, "unfinished")

    def test_a_drop_of_the_task_that_has_the_regenerated_one_repeats_that_turn(self, night):
        run = night(*self.TASKS, self.REGENERATE, self.REGENERATE, tasks=3, base="touch uv.lock")
        run.finish()
        edits.drop(run.store, 3)
        assert self.locked(run) == (0, "ab")
