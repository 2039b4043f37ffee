"""One whole run with a scripted agent and no broker, from the task file to the merge. `make test` includes it."""

from fleettrio.errors import FAILED
from fleettrio.testing.fleet import Fleet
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
