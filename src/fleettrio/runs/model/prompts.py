"""What a run tells a model."""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from fleettrio._util.answers import fit_answer, shorten
from fleettrio.runs.model.excerpts import NEEDS_PERSON, NOT_DONE
from fleettrio.runs.model.records import Run, Settling, Task
from fleettrio.runs.model.rights import is_confined
from fleettrio.schema.runs import MAX_TASKS

_MAX_NAMES = 60
_MAX_TITLE = 100
_MAX_ANSWERS = 8_000
_MIN_ANSWER = 100
_MAX_OUTPUT = 4_000
CONTINUE = (
    "Nobody can approve a request or answer a question. Continue the task without that: decide for yourself, and "
    "state your assumptions and anything that you could not do."
)
REST = "An earlier run has done the other parts of this task, which are in your files."
_FAILURE = "report a failure with `failed=true` in `fleet_reply`, and say why"
NO_CHANGE = (
    "You have changed no file. If you asked a question, nobody can answer it: decide for yourself, and do the task. "
    f"If you could not do the task, {_FAILURE}; a failure in plain words counts as a success. "
    "If the task really needs no change, just confirm that."
)
MISSED_CHANGE = (
    "The check passes, but it also passes with your new tests and without your other changes, so no test notices your "
    "work. Add a test that fails without it, and fix whatever that shows. If your change is not meant to alter any "
    "behaviour, say so and change nothing. Then give your answer for the whole task again."
)
_MARKS = (
    f"If you leave a part of your task undone, name it in a line of your answer that starts with `{NOT_DONE}`. "
    f"If only a person can do that part, start the line with `{NEEDS_PERSON}` instead."
)
_RULES = (
    "Nobody is watching, or can approve a request: decide for yourself, and state your assumptions. "
    "Work only in the current repository. You need not commit: whatever it holds when you answer is the result, "
    "except for ignored files that you have not added with `git add --force`. "
    "Stop your background commands before you answer. "
    f"If you cannot do the task, {_FAILURE}. "
    f"{_MARKS}"
)
_BOUNDARY = (
    "You may run any command, but can write only to this repository, {}/tmp and the caches of package managers. "
    "This boundary also closes the home folder, apart from toolchains, and `sudo` does not work. That is intended, so "
    f"do not work around it. If the task needs a closed path or socket, name it after `{NEEDS_PERSON}`."
)
_MERGE = (
    "Other tasks' work is being merged into your files. Resolve any conflict markers, so that both sides work. "
    "Editing the files is enough: you need not stage them, or conclude the merge. A conflicting file without markers "
    "is binary, or one side has deleted it: compare it in HEAD and MERGE_HEAD, and edit, delete or `touch` it."
)
_STEP = (
    "This task is one step of a plan. Leave the plan's file alone, and do not tick its boxes. "
    "If a part can only be done by a person, leave that part undone, and do the rest."
)
_SETTLE = (
    "This task is finished, but it could not be combined with the other tasks. Its work is in your files, so do not "
    "do it again. Only make it work together with theirs, keep all that either side does, and weaken no test."
)
_NEW_FILES = "Your last turn's work is saved, and your files have been replaced. Read them again before you edit them."
_LOCKS = "These lock files lack the tasks' changes. Regenerate them with the project's tools, and change nothing else:"
_TAKE_OVER = (
    "You take this task over from another agent, whose work is in your files. Find the cause of its failure, and keep "
    "or replace that work as you see fit. Weaken no test."
)
_RETRY = "An earlier attempt at this task has failed. None of its work is in your files."
_REPAIR = "Fix the cause without weakening the tests, or say why you cannot."
_MAY_STAY = (
    " If this step is meant to leave that failing, as when it adds tests that a later step makes pass, say so and "
    f"change nothing. If it is not, and you cannot fix it, {_FAILURE}, or else later steps will build on the fault."
)
_PROBLEMS = {
    "check-failed": "The check failed in a separate checkout of your work, which lacks the ignored files that you made",
    "check-error": "The check did not finish in a separate checkout of your work",
    "setup-error": "Set-up failed in a separate checkout of your work",
    "weakened-tests": "The check passes only with your changes to the tests or to the check",
    "unclean": "Your work cannot be saved as one commit",
}


class Predecessor(NamedTuple):
    """A task that another builds on."""

    n: int
    answer: str
    failing_output: str | None
    """That of the check, if the task has left it failing."""


class Briefing(NamedTuple):
    """The facts about other tasks for a prompt."""

    titles: Mapping[int, str] = {}
    predecessors: Sequence[Predecessor] = ()
    """Nearest first."""
    merged: Sequence[int] = ()
    """The other tasks that a follow-up or a settlement gets."""
    conflicts: Sequence[str] | None = None
    """The files that conflict, or None if no merge is in progress."""
    commits: str = ""
    """The subjects of the user's commits since the run began."""
    is_step: bool = False
    has_successors: bool = False


def first_prompt(task: Task, run: Run, briefing: Briefing) -> str:
    boundary = _boundary(task, run)
    if task.is_verifying:
        return "\n\n".join(filter(None, (task.text, boundary, f"The check is:\n{run.options.check}")))
    parts = [task.text, _NEW_FILES if task.attempt.settled else "", *_neighbours(task, briefing), *_history(task)]
    parts.append(_quoted("This was left undone, so do it too, or mark it again:", task.left))
    parts.append(_quoted(_RETRY if task.own_start is None else _TAKE_OVER, task.last_failure))
    if briefing.conflicts is not None:
        parts.append(_MERGE + _listed(" These files conflict:", briefing.conflicts))
    if briefing.is_step:
        parts.append(_STEP)
    parts += [_RULES, boundary]
    if run.done_before:
        parts.append("The file also has tasks that are not listed here, because they are done or were dropped.")
    if run.base_lacks_setup:
        parts.append(f"Before the check, this set-up must succeed in a fresh checkout:\n{run.options.setup}")
    if run.options.check:
        unless = "Unless a later step is meant to make it pass, your" if briefing.has_successors else "Your"
        parts.append(f"{unless} work counts only if this check passes:\n{run.options.check}")
    return "\n\n".join(filter(None, parts))


def settlement_prompt(task: Task, subject: Task, settling: Settling, run: Run, briefing: Briefing) -> str:
    """Ask the agent of `task` to fit the finished work of `subject` to the work before it."""
    parts = [subject.text, _NEW_FILES if task.attempt.settled else ""]
    parts += (f"An earlier follow-up:\n{text}" for text in subject.follow_ups.values())
    parts.append(_quoted(f"{_SETTLE} Its answer was:", _end(subject.answer or "(none)", _MAX_ANSWERS // 4)))

    others = [f"- {shorten(briefing.titles[n], _MAX_TITLE)}" for n in reversed(briefing.merged)]
    parts.append(_listed("Your files have the work of these tasks:", others))
    parts.append(_quoted("They also have these commits of the operator's, whose changes must stay:", briefing.commits))

    if settling.reason == "conflict":
        parts.append(_MERGE + _listed(" These files conflict:", settling.conflicts))
    if settling.reason == "locks":
        parts.append(_listed(_LOCKS, settling.stale_locks))
    if settling.reason == "breaks-check":
        parts += [problem_of(subject), f"Your work counts only if this check passes:\n{run.options.check}"]
    elif run.options.check:
        parts.append(f"Once all tasks are combined, they must pass this check:\n{run.options.check}")
    return "\n\n".join(filter(None, (*parts, _RULES, _boundary(task, run))))


def _boundary(task: Task, run: Run) -> str:
    writable = "".join(f"{path}, " for path in run.extra.write)
    return _BOUNDARY.format(writable) if is_confined(run, task.attempt.profile) else ""


def _neighbours(task: Task, briefing: Briefing) -> Iterator[str]:
    """Name tasks by their titles, since a plan has numbers of its own."""

    def title(n: int) -> str:
        return shorten(briefing.titles[n], _MAX_TITLE)

    listed = (n for n in briefing.titles if n not in (task.n, task.continues) and n <= MAX_TASKS)
    nearest = sorted(listed, key=lambda n: abs(n - task.n))
    others = [f"- {title(n)}" for n in (*sorted(nearest[:_MAX_NAMES]), *nearest[_MAX_NAMES:])]
    yield _listed("Do only your own task, which is the one above. These are the other tasks:", others)
    yield _listed(
        "Your files have the work of these tasks:", [f"- {title(n)}" for n in briefing.merged if n in briefing.titles]
    )
    room = _MAX_ANSWERS
    for at, each in enumerate(briefing.predecessors):
        share = max(room // (4 if at == 0 else 6), _MIN_ANSWER)  # the nearest get most
        answer = _end(each.answer, share) or "(none)"
        if (room := room - min(len(each.answer), share)) < 0:
            break
        yield f"Your task builds on this one, whose work is in your files: {title(each.n)}\nIts answer was:\n{answer}"
        if each.failing_output is not None:
            yield f"That task has left the check failing, with this output:\n{_end(each.failing_output, _MAX_OUTPUT)}"


def _history(task: Task) -> Iterator[str]:
    follow_ups = [*task.follow_ups.values()]
    is_continued = bool(task.start) and task.own_start != ""
    if not (follow_ups or is_continued):
        return

    is_undone = any(key.startswith("undone:") for key in task.answers_for)
    is_present = (task.start or task.continues) and not is_undone
    done = "Its work is in your files" if is_present else "None of its work is in your files"
    answer = fit_answer(task.earlier_answer.encode(), _MAX_ANSWERS).decode()
    yield f"This task was attempted before. {done}. Its answer was:\n{answer or '(none)'}"
    yield task.earlier_problem
    yield from (f"An earlier follow-up:\n{text}" for text in follow_ups[:-1])
    yield from (f"Now do this:\n{text}" for text in follow_ups[-1:])


def problem_of(task: Task) -> str:
    """Tell the model of a follow-up or a settlement what was wrong with a finished task."""
    output = _end(task.output, _MAX_OUTPUT)
    if task.combined == "breaks-check":
        return f"The check fails once its work is merged with that of the other tasks:\n{output}"
    if task.state == "check-failed":
        return f"The check failed on its work:\n{output}"
    if task.state != "failed":
        return ""
    details = dict.fromkeys(filter(None, (*(each.detail for each in task.history[-3:]), output)))
    return "\n".join((f"It failed, for the reason `{task.reason}`.", *details))


def failure_of(task: Task) -> str:
    """Tell the next model what went wrong in the attempt that has just ended."""
    parts = (
        f"It ended with `{task.attempt.outcome}`. {task.attempt.detail}".strip(),
        _quoted("The output of the check or of set-up was:", _end(task.output, _MAX_OUTPUT)),
        _quoted("Its last answer was:", _end(task.answer or "", _MAX_ANSWERS // 4)),
    )
    return "\n".join(filter(None, parts))


def _quoted(heading: str, text: str) -> str:
    return f"{heading}\n{text}" if text else ""


def _listed(heading: str, names: Sequence[str]) -> str:
    more = [f"… and {len(names) - _MAX_NAMES} more"] if len(names) > _MAX_NAMES else []
    return "\n".join((heading, *names[:_MAX_NAMES], *more)) if names else ""


def _end(text: str, limit: int) -> str:
    return text if len(text) <= limit else f"[the start was cut] …{text[-limit:]}"


def rest_prompt(left: Sequence[str], follow_ups: Sequence[str], failure: str, *, is_begun: bool) -> str:
    """Return what a later run adds to an item's text."""
    asked = (f"The operator has also asked for this:\n{text}" for text in follow_ups)
    undone = (f"It has left this undone:\n{text}" for text in left)
    return "\n".join(filter(None, (REST if is_begun else "", *undone, *asked, _quoted(_RETRY, failure))))


def finish_prompt(left: str) -> str:
    return (
        f"You have marked this as not done:\n{left}\n\nDo it now, unless it belongs to another task. If you cannot, "
        f"keep your work, and report no failure. Then give your answer for the whole task again. {_MARKS} "
        f"If nothing is left, write `{NOT_DONE} nothing`."
    )


def lost_prompt(lost: str) -> str:
    return (
        f"Your merge has lost this work:\n{lost}\n\nBring it back, so that the result does all that either side "
        "does. The result counts only if it does. Then give your answer again."
    )


def stale_prompt(files: list[str]) -> str:
    return (
        "The check passes, but set-up or the check changed these tracked files in a fresh checkout of your work:\n"
        + "".join(f"{name}\n" for name in files)
        + "Bring them up to date, for example by running the set-up or the check. "
        "Then give your answer for the whole task again."
    )


def repair_prompt(outcome: str, output: str, *, may_stay: bool = False) -> str:
    return f"{_PROBLEMS[outcome]}. {_REPAIR}{_MAY_STAY if may_stay else ''}\n\n{output}"
