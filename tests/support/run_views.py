"""Build the results of `run.show` and `run.results`, without a host."""

from collections import Counter

from fleettrio.runs.laptop.assessing import Assessment
from fleettrio.runs.laptop.branch_updates import Position
from fleettrio.runs.model.judge import judge_branch
from fleettrio.schema.runs import Changes, Combined, ExtraOptions, RunOptions, RunResults, RunSummary, RunTask, RunView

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
        branch="main",
        head=BASE,
    )
    return RunView(summary=summary, options=RunOptions(), agents=[], detail="", tasks=[*tasks], next=0, **fields)


def results(summary):
    """Return the record of a run without any parts."""
    return RunResults(
        summary=summary,
        revision=0,
        **dict.fromkeys(("stem", "source", "folder", "plan", "cwd", "format"), ""),
        **{name: [] for name in ("list_keys", "profiles", "omitted", "parts")},
        in_order=False,
        options=RunOptions(),
        extra=ExtraOptions(),
        head=summary.head,
    )


def assessment(run, standing="below", **fields):
    """Return what the user's clone makes of a run, if its branch `main` has this standing."""
    advice = judge_branch(run.summary, standing, overwrites_files=False).advice
    rest = frozenset(each.n for each in run.tasks if standing != "merged")
    return Assessment(Position(standing, "main", BASE, **{"rest": rest} | fields), advice)
