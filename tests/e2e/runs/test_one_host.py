"""Whole runs with a scripted agent and no broker, from the task file to the merge. `make test` includes them."""

from fleettrio.errors import FAILED
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import unconfined_options
from tests.support.e2e.teams import new_project
from tests.support.runs import CHECK, PROFILE, changed, run


def test_one_merge_brings_the_tasks_that_passed_and_no_other(tmp_path):
    repo = new_project(tmp_path)
    base = repo.head
    tasks = ["DO: touch good", "DO: touch broken", "DO: touch broken repaired FIX: rm broken"]
    with Fleet(None, "solo", more=PROFILE) as fleet:
        done = run(fleet["solo"], repo, tasks, "--check", CHECK, "--wait", "--json")
    assert done.code == FAILED, done.err
    assert [task["state"] for task in done.json()["tasks"]] == ["passed", "check-failed", "passed"]
    repo.git("merge", "run/tasks/all")
    assert changed(repo, base, "HEAD") == ["good", "repaired"]


def test_a_document_is_one_task_and_is_not_repeated_after_its_merge(tmp_path):
    repo = new_project(tmp_path)
    plan = tmp_path / "coupons.md"
    plan.write_text("# Coupons\n## Changes\n- DO: touch coupons\n## Out of scope\n- DO: touch broken\n")
    command = ("run", str(plan), "--with", "scripted", "--check", CHECK, *unconfined_options(), "--wait", "--json")
    with Fleet(None, "solo", more=PROFILE) as fleet:
        done = fleet["solo"].cli(*command, cwd=repo.folder, limit_s=300)
        assert (done.code, [(task["title"], task["state"]) for task in done.json()["tasks"]]) == (
            0,
            [("Coupons", "passed")],
        )
        repo.git("merge", "run/coupons/all")
        again = fleet["solo"].cli(*command, cwd=repo.folder, limit_s=300)
    assert (again.code, "no task remains" in again.err) == (FAILED, True), again
