"""A task keeps every answer, and the combined branch tells each task's story in one commit."""

import functools

import msgspec
import pytest

from fleettrio._util.answers import has_omission
from fleettrio.runs.host import edits, views
from fleettrio.runs.runner import main as runner
from fleettrio.runs.runner.agents import Progress
from tests.support.nights import DONE, UnconfinedNight
from tests.support.run_repository import sh


@pytest.fixture
def night(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "POLL_S", 0.05)
    return functools.partial(UnconfinedNight, tmp_path, monkeypatch)


def step(line, answer):
    return line, Progress(answer=answer)


def log_of(run):
    """Return the message and the changed files of each commit, oldest first."""
    summary = run.finish().summary
    folder = run.store.folder / "repo.git"
    commits = sh(folder, f"git rev-list --reverse {summary.base}..{summary.combined.commit}").split()
    return [
        (
            sh(folder, f"git log -1 --format=%B {each}").strip(),
            sh(folder, f"git diff --name-only {each}^ {each}").split(),
        )
        for each in commits
    ]


def test_repairs_and_follow_ups_keep_the_earlier_answers(night):
    secret = "s3cr3t-0123456789"
    script = [
        step("touch a broken", f"Added a with {secret}.\n\nSigned-off-by: nobody"),
        step("rm broken", "Not done: b.\nRepaired."),
        step(":", "Not done: b.\nRepaired."),
        step("touch b", f"Added b with {secret}."),
    ]
    run = night(script, check="! test -e broken", files={".env": f"TOKEN={secret}\n"})
    run.finish()
    assert run.task().caveat == "Not done: b."
    edits.follow_up(run.store, 1, "Add b.", "")
    first, last = views.detail(run.store, 1).answers
    assert (first.startswith("Added a"), first.endswith("Repaired."), last) == (True, True, "")
    [(message, files)] = log_of(run)
    assert (views.detail(run.store, 1).answers, run.task().caveat) == ([first, "Added b with [secret]."], "")
    assert (message, files) == ("Task 0\n\nAdded b with [secret].\n\nFleettrio-Task: tasks/1", ["a", "b"])
    edits.erase(run.store, 1)
    assert "Added" not in str(run.store.task(1))


def test_settled_tasks_keep_their_own_answers_and_the_order_of_the_plan(night):
    tasks = ["echo 1 | tee a log", "echo 2 | tee b log x", "echo 3 | tee c x"]
    lines = [*tasks, "echo 1 2 > log", "echo 2 3 > x"]
    run = night([step(line, f"Did {n}.") for n, line in enumerate(lines, 1)], tasks=3, settle=True)
    log = [(message.split("\n\n")[1], files) for message, files in log_of(run)]
    assert log == [("Did 1.", ["a", "log"]), ("Did 2.", ["b", "log", "x"]), ("Did 3.", ["c", "x"])]


def test_no_line_of_an_answer_hides_the_trailer(night):
    dividers = ["---", "--- a/file", f"# {'-' * 24} >8 {'-' * 24}"]
    notes = "".join(f"\n{divider}\nNotes." for divider in dividers)
    run = night([step("touch a", f"Done.\n\nTested: by hand{notes}")])
    show = f"git log -1 --format=%B {run.finish().summary.combined.commit}"
    assert sh(run.store.folder / "repo.git", f"{show} | git interpret-trailers --parse") == "Fleettrio-Task: tasks/1"
    message = sh(run.store.folder / "repo.git", show)
    assert all(f"{divider}\nNotes." in message for divider in dividers)


def test_a_message_closes_no_issue_and_mentions_nobody(night):
    own_commit = "touch a; git add a; git -c user.name=A -c user.email=a@b.test commit -qm 'Fixes #3'"
    run = night([step(own_commit, "This does not close #2. Ask @ann.")])
    with run.store.editing(1) as task:
        task.title = "Fix #1"
    [(message, _)] = log_of(run)
    assert message.split("\n\n")[:-1] == ["Fix (ref) #1", "This does not close (ref) #2. Ask @ ann."]


def test_a_long_title_is_whole_and_long_answers_fit_the_response(night):
    run = night([step("touch a", "é" * 30_000)])
    with run.store.editing(1) as task:
        task.text = "word " * 60 + "end."
        task.title = task.text[:199] + "…"
    [(message, _)] = log_of(run)
    assert message.partition("\n")[0] == task.text
    detail = views.detail(run.store, 1, 70_000)
    assert (len(msgspec.msgpack.encode(detail)) <= 70_000, has_omission(detail.answers[0].encode())) == (True, True)


def test_a_task_whose_record_has_lost_its_patches_does_not_count_as_combined(tmp_path, monkeypatch):
    run = UnconfinedNight(tmp_path, monkeypatch, [("touch a", DONE)])
    run.work()
    with run.store.editing(1) as task:
        task.patches = []
    view = run.finish()
    assert (view.tasks[0].combined, view.summary.exit_code) == (None, 3)
