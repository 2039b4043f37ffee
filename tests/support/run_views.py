"""Build the results of `run.show`, without a host."""

from collections import Counter

from fleettrio.schema.runs import Changes, Combined, RunOptions, RunSummary, RunTask, RunView

BASE = "a" * 40


def task(n, state="passed", **fields):
    has_work = state in ("passed", "check-failed")
    defaults = {
        "title": f"Step {n}",
        "reason": "",
        "agent": None,
        "branch": f"run/plan/{n}" if has_work else None,
        "commit": f"{n:040}" if has_work else None,
        "answer": None,
        "attempts": 1,
        "tests_changed": [],
        "denied": [],
        "combined": "yes" if state == "passed" else None,
        "questions": [],
        "changes": Changes(2, 120, 14) if has_work else Changes(),
        "kept": [],
    }
    return RunTask(n=n, state=state, **defaults | fields)


def view(*tasks, state="finished", **fields):
    summary = RunSummary(
        id="id",
        name="plan",
        host="box",
        project=BASE,
        project_name="shop",
        base=BASE,
        state=state,
        reason="",
        created_at=0,
        since=0,
        fetched_at=0,
        counts=Counter(each.state for each in tasks),
        combined=Combined("run/plan/all", "c" * 40, "passed"),
        exit_code=3,
    )
    return RunView(summary=summary, options=RunOptions(), agents=[], detail="", tasks=[*tasks], next=0, **fields)
