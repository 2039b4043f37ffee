"""A task keeps every answer, and the combined branch tells each task's story in one commit."""

import msgspec
import pytest

from fleettrio._util.answers import has_omission
from fleettrio.runs.host import edits, views
from fleettrio.runs.model.answers import answers_of
from fleettrio.runs.model.records import Task
from fleettrio.runs.runner.agents import Progress
from tests.support.nights import Night
from tests.support.run_repository import sh


def step(line, answer):
    return line, Progress(answer=answer)


def log_of(run):
    """Return the message and the changed files of each first-parent commit, oldest first."""
    summary = run.finish().summary
    folder = run.store.folder / "repo.git"
    commits = sh(folder, f"git rev-list --reverse --first-parent {summary.base}..{summary.combined.commit}").split()
    return [
        (
            sh(folder, f"git log -1 --format=%B {each}").strip(),
            sh(folder, f"git diff --name-only {each}^ {each}").split(),
        )
        for each in commits
    ]


def test_repairs_and_follow_ups_keep_the_earlier_answers(tmp_path, monkeypatch):
    secret = "s3cr3t-0123456789"
    script = [
        step("touch a broken", f"Added a with {secret}.\n\nSigned-off-by: nobody"),
        step("rm broken", "Not done: b.\nRepaired."),
        step(":", "Not done: b.\nRepaired."),
        step("touch b", "Added b."),
    ]
    run = Night(tmp_path, monkeypatch, script, check="! test -e broken", files={".env": f"TOKEN={secret}\n"})
    run.finish()
    assert run.task().caveat == "Not done: b."
    edits.follow_up(run.store, 1, "Add b.", "")
    first, last = views.detail(run.store, 1).answers
    assert (first.startswith("Added a"), first.endswith("Repaired."), last) == (True, True, "")
    [(message, files)] = log_of(run)
    assert (views.detail(run.store, 1).answers, run.task().caveat) == ([first, "Added b."], "")
    assert (secret in message, files) == (False, ["a", "b"])
    assert message.split("\n\n", 1) == [
        "Task 0",
        f"{first}\n\nFollow-up: Add b.\n\nAdded b.\n\nFleettrio-Task: tasks/1",
    ]
    edits.erase(run.store, 1)
    assert "Added" not in str(run.store.task(1))


def test_a_task_that_a_settlement_brings_in_early_has_its_own_commit(tmp_path, monkeypatch):
    lines = ["echo 1 | tee a log", "echo 2 | tee b log x", "echo 3 | tee c x", "echo 1 2 > log; echo 2 3 > x"]
    run = Night(
        tmp_path, monkeypatch, [step(line, f"Did {n}.") for n, line in enumerate(lines, 1)], tasks=3, settle=True
    )
    log = [(message.split("\n\n")[1], files) for message, files in log_of(run)]
    assert log == [("Did 1.", ["a", "log"]), ("Did 3.", ["c", "x"]), ("Did 2.", ["b", "log", "x"])]


@pytest.mark.parametrize("divider", ["---", "--- a/file", f"# {'-' * 24} >8 {'-' * 24}"])
def test_no_line_of_an_answer_hides_the_trailer(tmp_path, monkeypatch, divider):
    run = Night(tmp_path, monkeypatch, [step("touch a", f"Done.\n\nTested: by hand\n{divider}\nNotes.")])
    show = f"git log -1 --format=%B {run.finish().summary.combined.commit}"
    assert sh(run.store.folder / "repo.git", f"{show} | git interpret-trailers --parse") == "Fleettrio-Task: tasks/1"
    assert f"{divider}\nNotes." in sh(run.store.folder / "repo.git", show)


def test_a_long_title_is_whole_and_long_answers_fit_the_response(tmp_path, monkeypatch):
    run = Night(tmp_path, monkeypatch, [step("touch a", "é" * 30_000)])
    with run.store.editing(1) as task:
        task.text = "word " * 60 + "end."
        task.title = task.text[:199] + "…"
    [(message, _)] = log_of(run)
    assert message.partition("\n")[0] == task.text
    detail = views.detail(run.store, 1, 70_000)
    assert (len(msgspec.msgpack.encode(detail)) <= 70_000, has_omission(detail.answers[0].encode())) == (True, True)


def test_the_answer_of_a_task_from_an_earlier_release_is_kept():
    record = {"n": 1, "key": "k", "title": "A", "text": "A", "state": "passed", "answer": "Old."}
    task = msgspec.convert(record | {"history": [{"agent": "a", "started_at": 1}]}, Task)
    task.follow_ups["key"] = "More."
    assert answers_of(task) == ["Old.", ""]
