"""The runner's steps with real git and checks, and an agent whose progress the test dictates."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

from fleettrio.errors import FAILED
from fleettrio.runs.git import command
from fleettrio.runs.host import edits, packing, views
from fleettrio.runs.model.records import now_ms
from fleettrio.runs.runner import attempts, availability
from fleettrio.runs.runner import main as runner
from fleettrio.runs.runner.agents import Progress
from fleettrio.schema.runs import PackRun
from fleettrio.testing.waiting import wait_until
from tests.support.nights import DONE, UnconfinedNight
from tests.support.patching import patch_in_module
from tests.support.run_repository import sh


@pytest.fixture
def night(tmp_path, monkeypatch):
    return lambda *script, **options: UnconfinedNight(tmp_path, monkeypatch, [*script], **options)


def test_a_task_moves_to_a_free_agent_at_a_usage_limit_and_uses_no_attempt(night):
    limit = Progress(outage="usage-limit", until=now_ms() + 3_600_000)
    run = night(("touch half", limit), ("touch a", DONE), profiles=("claude", "codex"), attempts=1)
    run.availability.report(run.slots[1].name, is_idle=True)
    run.work(0)
    assert (run.task().state, run.task().attempts, len(run.task().kept)) == ("queued", 0, 1)
    run.work(1)
    assert (run.task().state, run.task().attempts, run.store.task(1).files) == ("unchecked", 1, ["a"])


def test_an_outage_uses_no_time_and_an_agent_of_the_same_profile_is_no_help(night):
    script = [("", Progress(outage="usage-limit"))] * 3 + [("touch a", DONE)]
    run = night(*script, profiles=("claude", "claude"), idle_timeout_s=1e-9, task_timeout_s=1e-9)
    run.availability.report(run.slots[1].name, is_idle=True)
    run.work()
    assert (run.task().state, len(run.prompts)) == ("unchecked", 1)


@pytest.mark.parametrize(("stateless", "limit"), [(False, 28), (True, 26)])
def test_a_further_task_takes_few_git_processes(night, monkeypatch, stateless, limit):
    run = night(("touch a", DONE), ("touch b", DONE), tasks=2, check="true", stateless=stateless)
    while run.task(1).state != "passed":
        run.slots[0].advance(run.availability)
    monkeypatch.setattr(command, "_Process", started := mock.Mock(wraps=command._Process))
    run.work()
    assert run.task(2).state == "passed"
    assert 0 < started.call_count <= limit


def test_a_reboot_uses_no_attempt(night, monkeypatch):
    run = night(("touch half", Progress(failure="session-ended")), ("touch a", DONE), attempts=1)
    run.slots[0].advance(run.availability)
    monkeypatch.setattr(attempts, "boot_id", lambda: "next")
    run.work()
    assert (run.task().state, run.task().attempts, len(run.task().kept)) == ("unchecked", 1, 1)


def test_an_answer_on_a_full_disk_is_not_believed(night, monkeypatch):
    run = night(("", DONE), ("", DONE), ("touch a", DONE), attempts=1)
    monkeypatch.setattr(attempts, "is_disk_full", lambda _: len(run.prompts) == 1)
    run.work()
    assert [each.outcome for each in run.store.task(1).history] == ["disk-full", "unchecked"]


@pytest.mark.parametrize(("denials", "state"), [(3, "unchecked"), (4, "failed")])
def test_a_turn_that_a_denial_ends_is_continued_a_few_times(night, denials, state):
    script = [("", Progress(denied=["rm -r"])), ("", Progress(failure="no answer"))] * denials
    run = night(*script, ("touch a", DONE), attempts=1)
    run.work()
    assert (run.task().state, run.task().denied) == (state, ["rm -r"] * denials)


def test_a_repair_that_undoes_the_work_leaves_the_failure_and_its_branch(night):
    run = night(("printf x > README.md", DONE), ("printf shop > README.md", DONE), check="grep shop README.md")
    run.work()
    assert (run.task().state, run.store.task(1).files) == ("check-failed", ["README.md"])


def test_side_work_that_a_repair_deletes_is_kept(night):
    run = night(("touch a; git stash -u", DONE), ("git stash drop; touch b", DONE))
    run.work()
    assert (run.task().state, len(run.task().kept)) == ("unchecked", 1)


def test_each_task_keeps_its_own_ignored_files_and_build_output_is_kept_once(night):
    tick = "sleep 0.02"  # the times of files are coarse
    lines = (
        "echo 1 | tee a test.out build/app build/report.md result.out",
        "echo 2 | tee b test.out build/app",
        "echo 3 | tee c test.out build/app build/report.md result.out build/new",
        "echo 4 | tee test.out build/app",
        ":",
        "echo 1 > build/app",
        ":",
    )
    script = [(f"{tick}; mkdir -p build; {line}", DONE) for line in lines]
    run = night(*script, tasks=5, check=f"{tick}; echo > test.out")
    run.work()
    repo = run.store.folder / "repo.git"
    assert [
        [name for commit in task.kept.values() for name in sh(repo, f"git show --format= --name-only {commit}").split()]
        for task in run.store.tasks()
    ] == [
        ["build/report.md", "result.out", "build/app"],
        [],
        ["build/report.md", "result.out", "build/new"],
        ["build/app", "test.out"],
        [],
    ]


def test_a_follow_up_that_changes_nothing_is_marked(night):
    run = night(("touch a", DONE), ("", DONE))
    run.work()
    edits.follow_up(run.store, 1, "More.", "")
    run.work()
    assert run.task().reason == "follow-up-unchanged"


def test_undone_work_does_not_return_through_a_task_that_was_merged_with_it(night):
    run = night(*((line, DONE) for line in ("echo x > a", "echo y > a", "echo xy > a", "rm a", "")), tasks=2)
    for n in (2, 1):
        run.finish()
        edits.follow_up(run.store, n, "Again.", "")
    view = run.finish()
    assert (view.tasks[0].state, view.tasks[1].combined, view.summary.combined.commit) == (
        "no-change",
        "conflict",
        None,
    )
    assert view.summary.exit_code == FAILED


def test_a_passing_fault_of_the_machine_does_not_use_up_the_attempts(night, monkeypatch):
    now = time.time()
    patch_in_module(monkeypatch, availability, time, time=lambda: now)
    run = night(tasks=5, setup="false")
    run.work()
    assert [(task.state, len(task.history)) for task in run.store.tasks()] == [("queued", n) for n in (1, 1, 1, 0, 0)]


def test_a_stalled_run_combines_what_it_has(night, monkeypatch):
    monkeypatch.setattr(runner, "LASTING_S", 0)
    run = night(("touch a", DONE), ("", Progress(failure="login", until=now_ms() + 3_600_000)), tasks=2)
    with ThreadPoolExecutor() as pool:
        finished = pool.submit(run.finish)
        try:
            wait_until("it has combined", lambda: run.store.run().combined.commit, 120)
            assert (run.store.run().state, run.task(2).state, run.task(2).reason) == ("stalled", "queued", "login")
        finally:
            edits.stop(run.store)
    assert [task.state for task in finished.result().tasks] == ["unchecked", "cancelled"]


def test_only_the_tasks_that_break_the_combined_check_are_left_out(night):
    script = [(f"touch {name}", DONE) for name in "abcde"]
    view = night(*script, tasks=5, check="! test -e a -a -e b && ! test -e c -a -e d").finish()
    assert [task.combined for task in view.tasks] == ["yes", "breaks-check", "yes", "breaks-check", "yes"]


def test_a_check_that_has_come_to_fail_on_the_base_blames_no_task_and_is_no_success(night, tmp_path):
    check = f"echo >> {tmp_path}/count; test $(wc -l < {tmp_path}/count) -le 2"
    view = night(("touch a", DONE), check=check).finish()
    assert (view.tasks[0].combined, view.summary.combined.check, view.summary.exit_code) == ("yes", "failed", FAILED)


def test_large_work_does_not_hold_back_the_rest_and_does_not_count_as_fetched(night, tmp_path):
    run = night(("head -c 50000 /dev/urandom > dump", Progress(failure="error")), ("touch a", DONE))
    run.finish()
    packed, revision = packing.pack(run.store, PackRun("", "", "", []), tmp_path / "pack", 20_000, 1)
    index = json.loads((tmp_path / "pack").read_bytes()[: packed.index_size])
    assert (sorted(index), len(packed.omitted), revision) == (
        ["refs/heads/run/tasks/1-task-0", "refs/heads/run/tasks/all"],
        1,
        None,
    )


def test_work_that_exceeds_one_transfer_arrives_in_several(night, tmp_path):
    run = night(*[("sleep 0.02; head -c 15000 /dev/urandom > dump.out", DONE), ("", DONE)] * 2, tasks=2)
    run.finish()
    have = []
    for count in (1, 2):
        packed, revision = packing.pack(run.store, PackRun("", "", "", have), tmp_path / "pack", 20_000, 1)
        have = [*json.loads((tmp_path / "pack").read_bytes()[: packed.index_size]).values()]
        assert (len(have), revision is None) == (count, count == 1)


def test_pages_hold_every_task_once(night):
    store = night(tasks=20).store
    pages = [views.page(store, "box", 1, 2_000)]
    while pages[-1].next:
        pages.append(views.page(store, "box", pages[-1].next, 2_000))
    assert len(pages) > 1
    assert [task.n for page in pages for task in page.tasks] == [*range(1, 21)]


def test_a_settled_conflict_depends_only_on_the_tasks_with_the_same_files_and_can_start_again(night):
    run = night(
        *((line, DONE) for line in ("echo x > a", "echo y > a", "touch b", "echo xy > a", "echo y > a")),
        tasks=3,
    )
    run.finish()
    edits.follow_up(run.store, 2, "Settle it.", "")
    run.finish()
    edits.drop(run.store, 3)
    assert [task.combined for task in run.finish().tasks] == ["yes", "yes", "dropped"]
    edits.drop(run.store, 1)
    assert [task.combined for task in run.finish().tasks] == ["dropped", "conflict", "dropped"]
    edits.follow_up(run.store, 2, "Do it alone.", "")
    assert [task.combined for task in run.finish().tasks] == ["dropped", "yes", "dropped"]
    assert sh(run.store.folder / "repo.git", f"git show {run.store.run().combined.commit}:a") == "y"
    assert len(run.task(2).kept) == 2  # its work before each merge
