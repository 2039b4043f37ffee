"""The phrases for what a reviewer should know about a task, besides its state."""

from collections.abc import Iterator

from fleettrio._util.phrases import counted, name_list
from fleettrio._util.sizes import format_size
from fleettrio.runs.wording.status import ranges, task_list
from fleettrio.runs.wording.verification import describe_verification, why_missing
from fleettrio.schema.runs import MAX_TASKS, RunTask

_NOTES = {
    "needs-own-tests": ("needs own tests", "passes only with its own changes to the tests or the check"),
    "check-changed": ("check changed", "changed what the check runs"),
    "tests-changed": ("tests changed", "changed existing tests"),
}
"""How the table and a sentence say that a task's verdict may be worth less."""
_VERDICTS: dict[str | None, str] = {"done": "verified", "repaired": "repaired", "doubt": "doubt"}
_ROUTINE = ("", "agent", "earlier-task", "setup", "answer", "snapshot", "check", "agent-end")
"""The reasons that need no remark."""


def diff_size(task: RunTask) -> str:
    return f"+{task.changes.insertions} -{task.changes.deletions}" if task.changes.files else "-"


def doubts_of(task: RunTask) -> list[str]:
    return [_NOTES[note][1] for note in _notes_of(task)]


def matters_of(task: RunTask) -> list[str]:
    """Say why a task's decision is open."""
    effect = "the check cannot be tried without that"
    tests = (
        doubts_of(task)[:1]
        if "needs-own-tests" in task.notes
        else [*(doubts_of(task) or ["changed the check"]), effect]
    )
    remover = f"task {task.undone_by}" if task.undone_by <= MAX_TASKS else "a repair"
    undoing = f"{remover} has removed all its changes" if task.undone_by else "you have reverted it"
    applies = {
        f"held: it {', and '.join(tests)}": "tests" in task.to_decide,
        "held: it undoes these lines of your commits, or of a settled task": "lines" in task.to_decide,
        f"held: your disk ignores case, so {name_list(task.collisions)} must be renamed or dropped": task.collisions,
        f"held: merging it overwrites your ignored {name_list(task.overwrites)}": task.overwrites and not task.saved_in,
        f"undone: {undoing}": "undone" in task.to_decide,
        "unfinished: its agent " + ("has left a part undone" if task.commit else "changed nothing"): (
            "unfinished" in task.to_decide
        ),
        f"gap: {describe_verification(task)}": "gap" in task.to_decide,
        f"unverified: {why_missing(task.verification)}": "unverified" in task.to_decide,
    }
    return [matter for matter, is_true in applies.items() if is_true]


def conflict_of(task: RunTask) -> str:
    """Return a predicate that names the other tasks and the files, if the host has reported them."""
    if task.combined != "conflict" or not task.conflicts:
        return ""
    others = f" with {task_list(task.conflicts_with)}" if task.conflicts_with else ""
    return f"conflicts{others} in {name_list(task.conflicts)}"


def remarks_of(task: RunTask) -> Iterator[str]:
    """Yield the table's short form of each thing that deserves a look."""
    yield from _remarks_on_outcome(task)
    yield from _remarks_on_work(task)
    yield from _remarks_on_agent(task)


def _remarks_on_outcome(task: RunTask) -> Iterator[str]:
    if task.decision and task.decision != task.reason:
        yield task.decision
    if task.verified not in (None, task.decision):
        yield _VERDICTS.get(task.verified, "gap")
    if "left-failing" in task.notes:
        yield "left-failing, fixed later" if task.combined == "yes" else "left-failing"
    if task.blocked_by:
        yield f"blocked by {ranges(task.blocked_by, 20)}"
    if task.combined and task.combined != "yes":
        yield task.combined
    if task.reason not in (*_ROUTINE, task.combined):
        yield task.reason
    if task.combined != "dropped" and (task.settled or task.resolved):
        yield "settled" if task.settled else "resolved conflicts"


def _remarks_on_work(task: RunTask) -> Iterator[str]:
    yield from (_NOTES[note][0] for note in _notes_of(task))
    if task.caveat and task.decision != "unfinished":
        yield "partly done"
    if task.needs_person:
        yield "needs a person"
    if "tests-miss-change" in task.notes:
        yield "tests miss change"
    yield from (f"{task.agent or 'another agent'} took over from {agent}" for agent in task.taken_over_from[-1:])
    if "flaky" in task.notes:
        yield "flaky"
    if task.stale_files:
        yield f"stale {name_list(task.stale_files)}"
    if task.large_files:
        yield f"large file ({format_size(max(task.large_files.values()))})"


def _remarks_on_agent(task: RunTask) -> Iterator[str]:
    if task.denied:
        yield f"{len(task.denied)} denied"
    if task.questions:
        yield counted(len(task.questions), "question")
    if any(not ref.rpartition("/")[2].startswith(("build-output", "undone", "restarted")) for ref in task.kept):
        yield "work kept"
    if task.withheld:
        yield "work kept on the host"


def _notes_of(task: RunTask) -> list[str]:
    return [note for note in task.notes if note in _NOTES]
