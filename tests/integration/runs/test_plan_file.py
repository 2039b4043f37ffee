"""No task changes the plan's file, from which the next run reads what is still open."""

import pytest

from fleettrio.runs.runner.agents import Progress
from tests.support.nights import DONE, Night
from tests.support.run_repository import sh

PLAN = "specs/the plan.md"
BASE = f"mkdir specs; printf '%s\\n' '- [ ] One' '- [ ] Two' > '{PLAN}'"
TICK = f"printf '%s\\n' '- [x] One' '- [X] Two' > '{PLAN}'"


def changed(run, commit):
    return sh(run.store.folder / "repo.git", f"git diff --name-only {run.request.base} {commit}").splitlines()


@pytest.mark.parametrize("line", [TICK, f"{TICK}; git commit -qam Tick", "rm -r specs"])
def test_the_steps_that_are_left_stay_open(tmp_path, monkeypatch, line):
    script = [(f"{line}; touch a", DONE), (":", Progress(failure="reported"))]
    run = Night(tmp_path, monkeypatch, script, tasks=2, after={2: [1]}, attempts=1, base=BASE, plan=PLAN)
    view = run.finish()
    assert [(task.state, task.kept) for task in view.tasks] == [("unchecked", []), ("failed", [])]
    assert changed(run, view.tasks[0].commit) == changed(run, view.summary.combined.commit) == ["a"]


def test_ticks_alone_are_no_work(tmp_path, monkeypatch):
    run = Night(tmp_path, monkeypatch, [(TICK, DONE), (":", DONE)], base=BASE, plan=PLAN)
    assert run.finish().tasks[0].state == "no-change"


def test_text_that_a_task_adds_to_the_plan_is_kept_apart(tmp_path, monkeypatch):
    run = Night(tmp_path, monkeypatch, [(f"echo Note | tee -a '{PLAN}' specs/design.md", DONE)], base=BASE, plan=PLAN)
    assert changed(run, run.finish().summary.combined.commit) == ["specs/design.md"]
    assert [changed(run, commit) for commit in run.store.task(1).kept.values()] == [["specs/design.md", PLAN]]
