"""Conclude verifications, and describe what they say about a task. Functions block, and raise `RunError`."""

from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model.judge import Judgement
from fleettrio.runs.model.records import Task
from fleettrio.runs.model.verification import gaps_of, obstacle_of
from fleettrio.runs.model.verification_prompts import describe_gaps
from fleettrio.schema.runs import Addition, Verification


def end_verifying(verification: Task) -> None:
    """Conclude the verifier's part, whose last attempt has ended."""
    verification.is_verifying = False
    if verification.state != "verified":
        verification.claims = []
        verification.unverified = verification.unverified or verification.reason or verification.state

    verification.verified_by = verification.attempt.agent if verification.claims else ""
    verification.history = []
    verification.repairs = sorted({claim.n for claim in gaps_of(verification, verification.verifies)})
    verification.text = ""
    verification.left = ""


def renew(store: RunStore) -> bool:
    """Give another turn to the tasks that lack a verdict. Return whether there are any."""
    case = store.judgement().case
    numbers = [node.n for node in case.graph if case.verdicts.needs_verdict(node) and not node.is_erased]
    for n in numbers:
        if (latest := case.verdicts.latest(n)) and not latest.is_verifying:
            with store.editing(latest.n) as verification:
                del verification.subjects[n]
    return bool(numbers)


def undecided_gaps(store: RunStore, judgement: Judgement, n: int) -> list[Task]:
    """Return the verifications that have shown a gap of a step which is neither closed nor accepted."""
    case = judgement.case
    accepted = case.graph[n].accepted
    return [store.task(node.n) for node in case.verdicts.open_gaps(n) if f"gap:{node.n}" not in accepted]


def describe_undecided_gaps(store: RunStore, judgement: Judgement, n: int) -> str:
    """Describe those gaps with their tests, for a follow-up or the next run."""
    return describe_gaps([gap for each in undecided_gaps(store, judgement, n) for gap in gaps_of(each, [n])])


def shown_verification(store: RunStore, judgement: Judgement, n: int) -> Task | None:
    """Return the verification that a task's verdict comes from."""
    case = judgement.case
    step = case.graph.family(n)[0]
    gaps = case.verdicts.open_gaps(step)
    node = gaps[-1] if gaps else case.verdicts.latest(step)
    return store.task(node.n) if node else None


def verification_of(store: RunStore, judgement: Judgement, n: int) -> Verification | None:
    run, graph, _, verdicts = judgement.case
    verdict = verdicts.verdict(n)
    is_missing = run.is_over and verdicts.needs_verdict(graph[n])
    verification = shown_verification(store, judgement, n) if verdict or is_missing else None
    if not (verdict and verification):
        reason = (verification.unverified if verification else obstacle_of(run)) or "no-verdict"
        return Verification(missing=reason) if is_missing else None

    step = graph.family(n)[0]
    lines = "\n".join(claim.line for claim in verification.claims if claim.n == step)
    found = Verification(verification.verified_by, lines)
    if verdict == "gap" and verification.tests_commit:
        found.tests = Addition(f"run/{run.name}/gap-{n}", verification.verified_commit, verification.tests_commit)

    if n in verification.repairs:
        if verification.combined == "yes":
            found.repair = Addition(None, verification.origin, verification.commit)
        found.repair_failure = _repair_failure(verification) if verdict == "gap" else ""
        found.repaired_by = next((each.agent for each in reversed(verification.history) if not each.is_settlement), "")
    return found


def _repair_failure(repair: Task) -> str:
    if repair.combined == "yes" or repair.state == "no-change":  # it has passed the check, so the test is gone
        return "disputed"
    return repair.combined or repair.reason or repair.state
