"""The phrases for what was verified, and by whom."""

from collections import defaultdict
from collections.abc import Iterator

from fleettrio._util.phrases import counted, name_list
from fleettrio.schema.runs import RunTask, RunView, Verification
from fleettrio.transports.text.sanitise import one_line

_MISSING = {
    "cancelled": "the run was stopped",
    "no-agent": "the verifier could not start",
    "check-failed": "the combined work failed the check",
    "no-verdict": "the verifier gave no verdict",
    "edited-source": "the verifier changed the program",
}
_REPAIRS = {
    "cancelled": "was stopped",
    "dropped": "is withdrawn with another task",
    "conflict": "conflicts with other work",
    "breaks-check": "fails the check together with other work",
    "disputed": "does not pass it as it was written",
    "weakened-tests": "passes only with its own changes to the tests",
    "unfinished": "has left a part undone",
}


def describe_verification(task: RunTask) -> str:
    if not (found := task.verification):
        return ""
    verifier, author = one_line(found.agent, 64), one_line(found.repaired_by, 64)
    if task.verified == "gap":
        repair = (
            f"the repair by {author} {_REPAIRS.get(found.repair_failure, 'has failed')}"
            if author
            else "no repair has closed that gap"
        )
        place = f"; the failing tests are on {found.tests.branch}" if found.tests and found.tests.branch else ""
        return f"a test by {verifier} shows that a requirement is not met, and {repair}{place}"
    return {
        "done": f"{verifier} has verified it",
        "repaired": f"a test by {verifier} showed a gap, and {author} closed it",
        "doubt": f"{verifier} named a gap, but no test shows it",
    }.get(task.verified or "") or f"it is not verified, because {why_missing(found)}"


def coverage_of(view: RunView) -> Iterator[str]:
    """Yield a line about the verified tasks, and one for each reason for which a verification is missing."""
    verified = [task.verification.agent for task in view.tasks if task.verification and task.verified]
    if verified:
        verdicts = [task.verified for task in view.tasks]
        counts = (f"{verdicts.count(name)} {name}" for name in ("done", "repaired", "doubt", "gap") if name in verdicts)
        yield f"{name_list(set(verified))} verified {counted(len(verified), 'task')}: {', '.join(counts)}"
    missing = defaultdict[str, int](int)
    for task in view.tasks:
        if task.verification and not task.verified:
            missing[why_missing(task.verification)] += 1
    for reason, count in missing.items():
        yield f"{counted(count, 'task')} not verified, because {reason}; `run --rerun-failed` tries again"


def why_missing(verification: Verification | None) -> str:
    if not verification:
        return ""
    return _MISSING.get(verification.missing) or f"the verifier could not finish ({one_line(verification.missing, 40)})"
