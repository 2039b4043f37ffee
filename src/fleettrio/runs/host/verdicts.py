"""Keep each task's verdict in step with its verification, and describe that. Functions block, and raise `RunError`."""

from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model.decisions import is_followed_up, is_present, open_matters, shown_verdict
from fleettrio.runs.model.records import Run, Task
from fleettrio.runs.model.verification import gaps_of, verdict_of
from fleettrio.runs.model.verification_prompts import describe_gaps, repaired_prompt
from fleettrio.schema.runs import Addition, Verification

_MAX_PATCH = 8_000


def end_verifying(store: RunStore, verification: Task) -> None:
    """Conclude the verifier's part, whose last attempt has ended."""
    verification.is_verifying = False
    if verification.state != "verified":
        verification.claims = []
        verification.unverified = verification.unverified or verification.reason or verification.state
    verification.verified_by = verification.attempt.agent if verification.claims else ""
    verification.history = []
    verification.repairs = sorted({claim.n for claim in gaps_of(verification, verification.verifies)})
    verification.text = ""
    verification.contains = verification.contains if verification.repairs else {}
    apply_verdicts(store, verification)


def apply_verdicts(store: RunStore, verification: Task) -> None:
    for task in map(store.task, verification.verifies):
        if task.verifier == verification.n:
            task.verified = verdict_of(verification, task.n)
            task.changed_settings = sorted({*task.changed_settings, *verification.changed_settings})
            if task.verified == "gap":
                task.keep("repair", verification.commit)
            store.put(task)


def renew(store: RunStore) -> bool:
    """Give another turn to the tasks whose verification has ended without a verdict. Return whether there are any."""
    graph = store.graph()
    ended = (store.task(node.n) for node in graph if node.verifier and not graph[node.verifier].is_verifying)
    tasks = [
        task
        for task in ended
        if not (task.verified or task.dropped_by or task.follow_ups or task.n in graph[task.verifier].repairs)
    ]
    for task in tasks:
        task.verifier = 0
        store.put(task)
    return bool(tasks)


def open_gaps(store: RunStore, task: Task) -> str:
    """Describe the gaps that await a decision, with their tests."""
    return describe_gaps(gaps_of(store.task(task.verifier), [task.n])) if "gap" in open_matters(task) else ""


def prepare_follow_up(store: RunStore, step: Task) -> tuple[str, int]:
    """Return what the follow-up of a step must know about its verification, and whose failing tests it gets."""
    is_closed = (step.is_gap_closed and is_followed_up(step)) or f"gap:{step.verifier}" in step.accepted
    if step.verified == "gap" and not is_closed:
        return describe_gaps(gaps_of(store.task(step.verifier), [step.n])), step.verifier
    if step.verified != "repaired":
        return "", 0
    repair = store.task(step.verifier)
    patch = Repository(store.folder).diff(repair.origin, repair.commit, _MAX_PATCH)
    return repaired_prompt(gaps_of(repair, [step.n]), patch), 0


def verification_of(store: RunStore, run: Run, task: Task) -> Verification | None:
    if not task.verifier or (not shown_verdict(task) and (task.dropped_by or is_followed_up(task))):
        return None
    verification = store.task(task.verifier)
    lines = "\n".join(claim.line for claim in verification.claims if claim.n == task.n)
    if not task.verified:
        is_missing = is_present(task) and not (verification.is_verifying or lines)
        return Verification(missing=verification.unverified or "no-verdict") if is_missing else None
    found = Verification(verification.verified_by, lines)
    if task.n in verification.repairs and verification.combined == "yes":
        found.repair = Addition(None, verification.origin, verification.commit)
    elif task.verified == "gap":
        found.tests = Addition(f"run/{run.name}/gap-{task.n}", verification.verified_commit, verification.tests_commit)
    if task.n in verification.repairs:
        ending = verification.combined or verification.reason or verification.state
        found.repair_failure = ending if task.verified == "gap" else ""
        found.repaired_by = next((each.agent for each in reversed(verification.history) if not each.is_settlement), "")
    return found
