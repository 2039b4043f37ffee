"""What a run tells a model."""

from __future__ import annotations

from fleettrio._util.answers import fit_answer
from fleettrio.runs.model.records import Task
from fleettrio.schema.runs import RunOptions

__all__ = ("CONTINUE", "NO_CHANGE", "first_prompt", "repair_prompt", "stale_prompt")

CONTINUE = (
    "Nobody can approve a request or answer a question. Continue the task without that: decide for yourself, and "
    "state your assumptions and anything that you could not do."
)
_FAILURE = "report a failure with `failed=true` in `fleet_reply`, and say why"
NO_CHANGE = (
    "You have changed no file. If you asked a question, nobody can answer it: decide for yourself, and do the task. "
    f"If you could not do the task, {_FAILURE}; a failure in plain words counts as a success. "
    "If the task really needs no change, just confirm that."
)
_RULES = (
    "Nobody is watching, so requests for permission are denied: decide for yourself, and state your assumptions. "
    "Work only in the current repository. You need not commit: whatever it holds when you answer is the result, "
    "except for ignored files that you have not added with `git add --force`. "
    "Stop your background commands before you answer. "
    f"If you cannot do the task, {_FAILURE}."
)
_MERGE = "Other tasks' work is being merged into your files. Resolve any conflict markers, so that both sides work."
_PROBLEMS = {
    "check-failed": "The check failed in a separate checkout of your work, which lacks the ignored files that you made",
    "check-error": "The check did not finish in a separate checkout of your work",
    "setup-error": "Set-up failed in a separate checkout of your work",
    "unclean": "Your work cannot be saved as one commit",
}


def first_prompt(task: Task, options: RunOptions) -> str:
    parts = [task.text]
    if task.follow_ups:
        done = "Its work is in your files" if task.start else "None of its work is in your files"
        answer = fit_answer(task.earlier_answer.encode(), 8_000).decode()
        parts.append(f"This task was attempted before. {done}. Its answer was:\n{answer or '(none)'}")
        *earlier, last = task.follow_ups.values()
        parts += [f"An earlier follow-up:\n{text}" for text in earlier]
        parts.append(f"Now do this:\n{last}")
    if task.merge not in ("", task.origin):
        parts.append(_MERGE)
    parts.append(_RULES)
    if options.check:
        parts.append(f"Your work counts only if this check passes:\n{options.check}")
    return "\n\n".join(parts)


def stale_prompt(files: list[str]) -> str:
    return (
        "The check passes, but set-up or the check changed these tracked files in a fresh checkout of your work:\n"
        + "".join(f"{name}\n" for name in files)
        + "Bring them up to date, for example by running the set-up or the check. "
        "Then give your answer for the whole task again."
    )


def repair_prompt(outcome: str, output: str) -> str:
    return f"{_PROBLEMS[outcome]}. Fix the cause without weakening the tests, or say why you cannot.\n\n{output}"
