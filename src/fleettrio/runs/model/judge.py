"""The judge: decide from evidence what is open about a run, without I/O.

The exit code, the choice between `all` and `proposed`, and the advice to merge come only from here. `judge` asks the
questions that the run's host can answer. `judge_branch` adds those about the user's branch and files.

Evidence belongs to the content that it is about, so it stops applying when that content changes. Missing evidence is
never a pass. Each question yields *matters*, whose keys stand for what a person is shown. Accepting a matter stores its
key, so an acceptance covers nothing else.
"""

import hashlib
from collections import defaultdict
from collections.abc import Iterator
from typing import Literal, NamedTuple

from fleettrio.errors import FAILED, WAITING
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.records import SUCCEEDED, Evidence, Run
from fleettrio.runs.model.verification import Verdicts, is_repairing
from fleettrio.schema.runs import RunSummary

DECISIONS = {
    "tests": "held",
    "lines": "held",
    "undone": "undone",
    "unfinished": "unfinished",
    "gap": "gap",
    "unverified": "unverified",
}
"""The decision that each kind of matter needs, most urgent first."""


class Matter(NamedTuple):
    """Something about task `n` that only a person can decide."""

    n: int
    kind: str
    subject: str

    @property
    def key(self) -> str:
        return f"{self.kind}:{self.subject}"


class Case(NamedTuple):
    """All that the questions may look at."""

    run: Run
    graph: Graph
    evidence: Evidence
    verdicts: Verdicts


class Judgement(NamedTuple):
    """The answer for one moment of a run."""

    case: Case
    open: dict[int, list[Matter]]
    """By task, the matters that nobody has accepted."""
    accepted: set[int]
    """The tasks with a matter that was accepted."""
    is_held: bool
    """Whether the combined work is only proposed."""
    exit_code: int

    def kinds(self, n: int) -> list[str]:
        return [*dict.fromkeys(matter.kind for matter in self.open.get(n, ()))]

    def decision(self, n: int) -> str | None:
        if kinds := self.kinds(n):
            return DECISIONS[kinds[0]]
        return "accepted" if n in self.accepted else None

    def has_rest(self, n: int) -> bool:
        """Return whether the next run must do some of a task again, even if it is merged."""
        return any(kind in ("undone", "unfinished", "gap") for kind in self.kinds(n))


def judge(run: Run, graph: Graph, evidence: Evidence) -> Judgement:
    """Return what is open about a run's work."""
    case = Case(run, graph, evidence, Verdicts(run, graph, evidence))
    open_matters = defaultdict[int, list[Matter]](list)
    accepted = set(evidence.accepted_edits)
    for question in QUESTIONS:
        for matter in question(case):
            node = graph[matter.n]
            if node.dropped_by:
                continue
            if matter.key in node.accepted:
                accepted.add(node.n)
            else:
                open_matters[node.n].append(matter)

    is_examined = evidence.tip == (run.combined.commit or "")
    has_hold = any(DECISIONS[matter.kind] == "held" for matters in open_matters.values() for matter in matters)
    is_whole = is_examined and not open_matters and all(condition(case) for condition in CONDITIONS)
    if not run.is_over:
        exit_code = WAITING
    else:
        exit_code = 0 if is_whole else FAILED
    return Judgement(case, dict(open_matters), accepted, has_hold or not is_examined, exit_code)


# --- the conditions of exit code 0, which nobody can accept


def _is_current(case: Case) -> bool:
    """Has the run finished, and combined its last results?"""
    return case.run.state == "finished" and case.run.combined_revision == case.run.revision


def _passes_check(case: Case) -> bool:
    """Does the tip pass the check?"""
    needs_check = bool(case.run.options.check and case.run.combined.commit)
    return case.run.combined.check == "passed" or not needs_check


def _has_all_tasks(case: Case) -> bool:
    """Is each task combined, dropped, or without changes?"""
    return all(node.is_present for node in _wanted(case))


def _was_free_to_work(case: Case) -> bool:
    """If no task has changed anything, was none of them denied a request?"""
    return bool(case.run.combined.commit) or not any(node.denied for node in _wanted(case))


CONDITIONS = (_is_current, _passes_check, _has_all_tasks, _was_free_to_work)


# --- the questions that lead to decisions


def _weakened_tests(case: Case) -> Iterator[Matter]:
    """Does the tip's program pass the tests as the user and each earlier commit left them?"""
    for hold in case.evidence.needed_edits:
        for n in case.graph[hold.n].owners:
            yield Matter(n, "tests", hold.key)


def _wrong_lines(case: Case) -> Iterator[Matter]:
    """Does the tip keep each line that the user has added, and lack each removed one? Did settlements keep theirs?"""
    for hold in case.evidence.wrong_lines:
        for n in case.graph[hold.n].owners:
            yield Matter(n, "lines", hold.key)


def _undone_work(case: Case) -> Iterator[Matter]:
    """Does the tip have each task's work, and each follow-up's?"""
    for n, remover in case.evidence.undone.items():
        matter = Matter(n, "undone", str(remover))
        if not _is_answered(case, matter):
            yield matter


def _admissions(case: Case) -> Iterator[Matter]:
    """Has each admission been withdrawn by a later answer whose prompt showed it?"""
    admissions = [(node.n, node.left) for node in _wanted(case) if _has_result(node)]
    for n, left in case.evidence.admissions.items():
        admissions += ((owner, left) for owner in case.graph[n].owners)

    for n, left in admissions:
        matter = Matter(n, "unfinished", hashlib.sha256(left.encode()).hexdigest())
        if left and not _is_answered(case, matter):
            yield matter


def _open_gaps(case: Case) -> Iterator[Matter]:
    """Does the test of each reproduced gap pass at the tip?"""
    for node in _wanted(case):
        for verification in case.verdicts.open_gaps(node.n):
            may_still_close = is_repairing(verification) and not case.run.is_over
            if not may_still_close:
                yield Matter(node.n, "gap", str(verification.n))


def _missing_verdicts(case: Case) -> Iterator[Matter]:
    """Was each task verified in its present form?"""
    if not case.run.is_over:  # the runner starts the verifiers that are due
        return
    for node in _wanted(case):
        if case.verdicts.needs_verdict(node):
            yield Matter(node.n, "unverified", case.verdicts.form(node.n))


QUESTIONS = (_weakened_tests, _wrong_lines, _undone_work, _admissions, _open_gaps, _missing_verdicts)


def _wanted(case: Case) -> Iterator[Node]:
    return (node for node in case.graph if not (node.is_own or node.dropped_by))


def _has_result(node: Node) -> bool:
    return node.state in (*SUCCEEDED, "no-change") or node.is_left_failing


def _is_answered(case: Case, matter: Matter) -> bool:
    """Return whether the combined work has a follow-up, as a task of its own, whose prompt has shown a matter."""
    step = case.graph[matter.n]
    for follow_up in map(case.graph.__getitem__, case.graph.family(step.n)):
        was_shown = follow_up.n > step.n and matter.key in follow_up.answers_for
        has_restored = not set(follow_up.files).isdisjoint(step.files)
        if was_shown and follow_up.is_present and (matter.kind != "undone" or has_restored):
            return True
    return False


# --- the user's branch

BranchState = Literal["unknown", "gone", "below", "moved", "merged"]
"""Where the user's branch is. `below` means that merging the combined work is a fast-forward."""

Advice = Literal["", "decide", "choose-branch", "update", "merge", "merged"]


class Outcome(NamedTuple):
    """What `review` tells the user."""

    exit_code: int
    is_held: bool
    advice: Advice


def judge_branch(run: RunSummary, standing: BranchState, *, overwrites_files: bool) -> Outcome:
    """Add the questions that only the user's clone can answer to the host's judgement."""
    # Is the series directly on the user's branch, or already merged?
    is_in_doubt = standing == "unknown" and bool(run.combined.commit)
    is_misplaced = standing in ("gone", "moved") or is_in_doubt

    # Can the tip be checked out over the user's files?
    is_held = overwrites_files or bool(run.combined.proposed)

    exit_code = run.exit_code or (FAILED if is_misplaced or is_held else 0)
    return Outcome(exit_code, is_held, _advice(run, standing, is_held=is_held))


def _advice(run: RunSummary, standing: BranchState, *, is_held: bool) -> Advice:
    if run.state != "finished":
        return ""
    if standing == "merged":
        return "merged"
    if standing == "gone":
        return "choose-branch"
    if standing == "moved":
        return "update"
    if is_held:
        return "decide"

    can_merge = standing == "below" and bool(run.combined.branch) and run.combined.check != "failed"
    return "merge" if can_merge else ""
