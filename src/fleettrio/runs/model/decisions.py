"""What only a person can decide about a task's result, without I/O.

Each *matter* has a key that stands for what the person sees. An acceptance lasts as long as that key.
"""

import hashlib
from collections.abc import Iterable

from fleettrio.runs.model.records import SUCCEEDED, UNFINISHED, Task

_DECISIONS = {"tests": "held", "undone": "undone", "unfinished": "unfinished", "gap": "gap"}


def has_doubtful_tests(task: Task) -> bool:
    """Return whether no trial shows that the work passes without its changes to the tests and the check."""
    findings = task.findings
    is_untried = findings.is_unrestorable or (findings.weakens and task.is_left_failing)
    return findings.original_check == "failed" or findings.fails_combined or bool(findings.outcome and is_untried)


def needs_test_decision(task: Task) -> bool:
    """Return that even if a follow-up has taken the decision over."""
    return has_doubtful_tests(task) and f"tests:{_test_lines(task)}" not in task.accepted


def is_fruitless(task: Task) -> bool:
    """Return whether a task is shown as `failed`, although its successors treat it as `no-change`."""
    return task.state == "no-change" and bool(task.left)


def is_present(task: Task) -> bool:
    """Return whether the combined work has all that a task has done, which may be nothing."""
    return task.combined == "yes" or task.state == "no-change"


def is_followed_up(task: Task) -> bool:
    return bool(task.follow_ups) or "verdict" in task.taken_over


def shown_verdict(task: Task) -> str | None:
    """A follow-up outdates every verdict, except a gap whose test still fails afterwards."""
    is_open = task.verified == "gap" and not (task.is_gap_closed or task.state in UNFINISHED)
    return None if task.dropped_by or (is_followed_up(task) and not is_open) else task.verified


def open_matters(task: Task) -> dict[str, str]:
    """Return the key of each kind of matter that has not been accepted."""
    return {kind: key for kind, key in _matters(task).items() if key not in task.accepted}


def has_rest(task: Task) -> bool:
    """Return whether the next run must do some of a task again, even if it is merged."""
    return bool(open_matters(task).keys() - {"tests"})


def decision_of(task: Task) -> str | None:
    return next((_DECISIONS[kind] for kind in open_matters(task)), "accepted" if _matters(task) else None)


def undecided(tasks: Iterable[Task]) -> dict[int, str]:
    """Return the open decisions about the combined work."""
    found = ((task.n, decision_of(task)) for task in tasks if is_present(task))
    return {n: decision for n, decision in found if decision and decision != "accepted"}


def _test_lines(task: Task) -> str:
    return task.findings.digest or task.commit


def _matters(task: Task) -> dict[str, str]:
    has_result = task.state in (*SUCCEEDED, "no-change") or task.is_left_failing
    if task.combined == "dropped" or task.verifies or not has_result:
        return {}
    keys = {
        "tests": has_doubtful_tests(task) and _test_lines(task),
        "undone": task.combined == "yes" and task.undone_by,
        "unfinished": task.left and hashlib.sha256(task.left.encode()).hexdigest(),
        "gap": shown_verdict(task) == "gap" and task.verifier,
    }
    return {kind: f"{kind}:{key}" for kind, key in keys.items() if key and kind not in task.taken_over}
