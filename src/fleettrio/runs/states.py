"""A task's states, without I/O. The runner stores each step before it has any effect.

    queued ─► prepare ─► work ─► snapshot ─► check ─► end ─► queued, or a final state
                          ▲─────────┴──────────┘ repair

Any step can lead to `end`, which alone frees the agent and gives the task its next state.
"""

from __future__ import annotations

from typing import NamedTuple

from fleettrio.runs.prompts import CONTINUE, repair_prompt
from fleettrio.runs.records import Attempt, Step, Task

__all__ = ("OUTAGES", "begin", "close", "conclude", "end", "enter", "has_result", "requeue", "tell")

MAX_REPAIRS = 2
MAX_CONTINUATIONS = 3
OUTAGES = ("usage-limit", "overloaded", "login", "credit", "agent-start")
"""The outcomes that concern a profile, and not the task."""
_STEPS: dict[Step, tuple[str, str]] = {
    "prepare": ("working", "setup"),
    "work": ("working", "answer"),
    "snapshot": ("checking", "snapshot"),
    "check": ("checking", "check"),
    "end": ("working", "agent-end"),
}
"""The state and reason of each step."""


class _Rule(NamedTuple):
    state: str
    has_result: bool = False
    """Whether the attempt's commit becomes the task's branch."""
    is_repairable: bool = False
    is_retried: bool = False


_OUTCOMES = {
    "passed": _Rule("passed", has_result=True),
    "unchecked": _Rule("unchecked", has_result=True),
    "no-change": _Rule("no-change"),
    "check-failed": _Rule("check-failed", has_result=True, is_repairable=True),
    "check-error": _Rule("failed", has_result=True, is_repairable=True),
    "setup-error": _Rule("failed", is_repairable=True, is_retried=True),
    "unclean": _Rule("failed", is_repairable=True),
    "cancelled": _Rule("cancelled"),
    **dict.fromkeys((*OUTAGES, "reboot", "disk-full", "mode-change"), _Rule("queued")),
}
_OTHER = _Rule("failed", is_retried=True)
"""A timeout, or a reason of the bus."""


def has_result(attempt: Attempt) -> bool:
    return _OUTCOMES.get(attempt.outcome, _OTHER).has_result


def enter(task: Task, step: Step) -> None:
    task.attempt.step = step
    task.state, task.reason = _STEPS[step]


def begin(task: Task, attempt: Attempt) -> None:
    task.history.append(attempt)
    task.answer = None
    task.output = ""
    enter(task, "prepare")


def tell(task: Task, prompt: str) -> None:
    """Begin a turn."""
    task.turns += 1
    task.attempt.prompt = prompt
    task.attempt.was_refused = False
    enter(task, "work")


def conclude(task: Task, outcome: str, detail: str = "") -> None:
    """Give the model another turn if that may help, and otherwise end the attempt."""
    attempt = task.attempt
    is_repairable = _OUTCOMES.get(outcome, _OTHER).is_repairable and attempt.step != "prepare"
    if is_repairable and len(attempt.problems) < MAX_REPAIRS:
        attempt.problems.append(outcome)
        tell(task, repair_prompt(outcome, detail or task.output))
    elif outcome in ("no answer", "error") and attempt.was_refused and attempt.continuations < MAX_CONTINUATIONS:
        attempt.continuations += 1
        tell(task, CONTINUE)
    else:
        end(task, outcome, detail)


def end(task: Task, outcome: str, detail: str) -> None:
    task.attempt.outcome = outcome
    task.attempt.detail = detail
    task.attempt.prompt = ""
    enter(task, "end")


def close(task: Task, max_attempts: int, now: int) -> None:
    """Give the task its next state, once its agent has ended and its work is saved."""
    attempt = task.attempt
    rule = _OUTCOMES.get(attempt.outcome, _OTHER)
    attempt.ended_at = now
    attempt.is_counted = rule.state != "queued"
    task.state = rule.state
    if rule.is_retried:
        task.failures.append(attempt.profile)
        if len(task.failures) < max_attempts:
            task.state = "queued"
    if rule.state == "cancelled" or task.state == "queued":  # the operator may have changed their mind meanwhile
        task.state = "cancelled" if task.is_cancelled else "queued"
    task.reason = attempt.outcome if task.state == "failed" else ""
    if not attempt.is_counted:  # a long outage must not fill the record
        earlier = (each for each in task.history[:-1] if (each.agent, each.outcome) != (attempt.agent, attempt.outcome))
        task.history = [*earlier, attempt]


def requeue(task: Task) -> None:
    """Give a finished task all its attempts again."""
    task.state = "queued"
    task.reason = ""
    task.failures = []
    task.is_cancelled = False
    task.is_erased = False
    task.dropped_by = ""
    task.combined = None
