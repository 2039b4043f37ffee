"""Continue a finished task, without I/O."""

from fleettrio._util.answers import shorten
from fleettrio.runs.model import states
from fleettrio.runs.model.prompts import problem_of
from fleettrio.runs.model.records import SUCCEEDED, Task

LEFT_OUT = ("conflict", "breaks-check")
_MAX_QUOTE = 300


def resume(task: Task) -> None:
    """Queue a task again, to continue from its commit. Work that has passed stays until other work does."""
    task.earlier_answer = task.answer or task.earlier_answer
    task.earlier_problem = problem_of(task)
    task.last_failure = ""
    states.end_takeover(task)
    task.start = task.commit
    task.needs_merge = task.combined in LEFT_OUT
    task.fallback = task.state if task.state in SUCCEEDED else ""

    failure = task.reason if task.state == "failed" else ""
    states.requeue(task)
    task.earlier_failure = failure


def end_follow_up(task: Task) -> None:
    """Return a task to its passed work if its follow-up has failed, which is then a part that is not done."""
    if task.state not in (*SUCCEEDED, "no-change"):
        asked = shorten(" ".join([*task.follow_ups.values()][-1].split()), _MAX_QUOTE)
        task.left = states.all_admissions(f"the follow-up, which ended as {task.state}: {asked}", task.left)
        task.state = task.fallback
        task.reason = ""
        task.answer = task.earlier_answer
        task.start = ""
        task.is_left_failing = False
    task.fallback = ""
    task.needs_merge = False
