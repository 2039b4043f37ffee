"""Put a task's answers in order, for its review and for the prompts of later tasks."""

from fleettrio.runs.model.records import Task

_LATER_TURN = "\n\nAfter the run asked for a correction:\n"
_LATER_ATTEMPT = "\n\nIn another attempt:\n"


def answers_of(task: Task) -> list[str]:
    """Return all that was answered to the task's text, and then to each follow-up. An entry can be empty."""
    return [*map(_LATER_ATTEMPT.join, _by_request(task))]


def last_answer(task: Task) -> str:
    """Return the turns of the last attempt that was answered, except those that a request to finish has outdated."""
    attempts = (each for each in reversed(task.history) if each.answers and not each.is_settlement)
    return next(
        (
            "\n".join(dict.fromkeys(each.answers[-1:] if "unfinished" in each.noticed else each.answers))
            for each in attempts
        ),
        "",
    )


def _by_request(task: Task) -> list[list[str]]:
    """Return the answer of each attempt, for the task's text and for each follow-up."""
    found: list[list[str]] = [[] for _ in range(len(task.follow_ups) + 1)]
    for attempt in task.history:
        if attempt.answers and not attempt.is_settlement:
            found[attempt.follow_up_count].append(_LATER_TURN.join(dict.fromkeys(attempt.answers)))
    return found
