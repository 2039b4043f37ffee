"""Merge the tasks that succeeded, in order, and leave out those that conflict or break the check."""

import bisect
from collections.abc import Iterable
from typing import NamedTuple

from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.verdicts import apply_verdicts
from fleettrio.runs.host.views import combined_branch
from fleettrio.runs.model.decisions import undecided
from fleettrio.runs.model.follow_ups import LEFT_OUT
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.records import SUCCEEDED, Run
from fleettrio.runs.runner.combined_checks import Checks, Outdated
from fleettrio.runs.runner.combined_history import Chain, CombinedHistory
from fleettrio.runs.runner.settling import due_settlements, may_settle
from fleettrio.runs.runner.workspace import Verdict, Workspace
from fleettrio.schema.runs import Combined

_TASKS_PER_CULPRIT = 8
"""With more culprits than this, checking each merge in turn costs less than bisecting."""


class _Combination(NamedTuple):
    """The merges that were last stored, at `revision`. `merged` has the number and commit of each included task."""

    revision: int
    history: CombinedHistory
    chain: Chain
    merged: set[tuple[int, str]]


def parts_of(graph: Graph) -> list[Node]:
    """Return the tasks that can be combined, each after its predecessors, and then any updates for them."""
    parts = sorted(filter(graph.can_combine, graph), key=lambda node: bool(node.sent))
    return parts if parts and not parts[0].sent else []


class Combiner:
    """Stores the combined branch and each task's part in it, unless the results change meanwhile."""

    def __init__(self, store: RunStore, repository: Repository, workspace: Workspace) -> None:
        self._store = store
        self._repository = repository
        self._workspace = workspace
        self._last: _Combination | None = None

    def combine(self, *, is_last: bool) -> None:
        """Merge all tasks in order. `is_last` means that none of the run's agents is alive to disturb a check."""
        run, graph = self._read()
        self._combine(run, graph, parts_of(graph), is_last=is_last)

    def draft(self) -> bool:
        """Combine as much as the next settlement needs. Return False if only `combine` can tell whether one is due.

        After a settlement, the last merges stay, and only the settled task and the next one are tried. So a run never
        finishes with a draft, whose order and whose reasons for leaving out the other tasks may be outdated.
        """
        run, graph = self._read()
        parts = parts_of(graph)
        kept = {(part.n, part.commit): part for part in parts if part.combined not in LEFT_OUT}
        due = _lacking(due_settlements(run, graph), kept.values())
        last = self._last
        if due and last and last.revision + 1 == run.revision and last.merged <= kept.keys():
            last.history.offer(parts)
            return self._combine(run, graph, [*(kept[each] for each in kept if each not in last.merged), due[0]], last)
        conflicting = _lacking(parts, (part for part, _ in self._history(parts).extend([], parts)))
        return any(may_settle(run, part, "conflict") for part in conflicting) and self._combine(run, graph, parts)

    def _read(self) -> tuple[Run, Graph]:
        with self._store.transaction(writes=False):
            return self._store.run(), self._store.graph()

    def _history(self, parts: list[Node]) -> CombinedHistory:
        return CombinedHistory(self._store, self._repository, parts, self._workspace.checkout.mask)

    def _combine(
        self, run: Run, graph: Graph, parts: list[Node], last: _Combination | None = None, *, is_last: bool = False
    ) -> bool:
        """Add `parts` to `last` or to the base, and return whether the result is stored.

        An addition to `last` must leave out only its final part, for the same reason as before. Otherwise the order of
        the merges may have decided which task is to blame.
        """
        store = self._store
        checks = Checks(store, self._repository, self._workspace, run, is_last=is_last)
        history, start = (last.history, last.chain) if last else (self._history(parts), [])
        try:
            chain, breaking = _search(history, run, start, parts, checks)
            verdict = checks.fresh(chain[-1][1]) if chain and run.options.check else None
        except Outdated:
            return False
        contained = _contained(part for part, _ in chain)
        lacking = _lacking([*(part for part, _ in start), *parts], (part for part, _ in chain))
        left_out = {part.n: "breaks-check" if part.n in breaking else "conflict" for part in lacking}
        if last and left_out != {parts[-1].n: parts[-1].combined}:
            return False
        candidates = parts_of(graph)
        merged = {(part.n, part.commit) for part in candidates} & contained
        combined = {part.n: part.combined for part in candidates} | left_out | {n: "yes" for n, _ in merged}
        flaky = {part.n for part, commit in chain if commit in checks.flaky}
        with store.editing_run() as stored:
            if stored.revision != run.revision:
                return False
            _mark_succeeded(store, combined, breaking, flaky)
            _mark_left_failing(store, contained)
            for verification in store.verifications():
                if verification.repairs:
                    apply_verdicts(store, verification)
            _hand_over(store)
            stored.undecided = undecided(store.tasks())
            _record_branch(stored, chain, verdict)
            stored.combined_revision = run.revision
        self._last = _Combination(run.revision, history, chain, merged)
        return True


def _contained(parts: Iterable[Node]) -> set[tuple[int, str]]:
    """Return the number and the commit of these tasks, and of those whose work they have."""
    return {each for part in parts for each in ((part.n, part.commit), *part.contains.items())}


def _lacking(wanted: list[Node], merged: Iterable[Node]) -> list[Node]:
    contained = _contained(merged)
    return [part for part in wanted if (part.n, part.commit) not in contained]


def _mark_succeeded(
    store: RunStore, combined: dict[int, str | None], breaking: dict[int, str], flaky: set[int]
) -> None:
    """Store each successful task's part in the combined work. One that is not in `combined` is dropped."""
    for node in (node for node in store.graph() if node.state in SUCCEEDED):
        if node.combined != combined.get(node.n, "dropped") or node.n in breaking or node.n in flaky:
            with store.editing(node.n) as task:
                task.combined = combined.get(task.n, "dropped")
                task.output = breaking.get(task.n, task.output)
                task.findings.is_flaky |= task.n in flaky


def _mark_left_failing(store: RunStore, contained: set[tuple[int, str]]) -> None:
    """Store which steps that left the check failing have arrived with a successor."""
    for task in (task for task in store.tasks("check-failed") if task.is_left_failing and not task.dropped_by):
        task.combined = "yes" if (task.n, task.commit) in contained else None
        store.put(task)


def _record_branch(run: Run, chain: Chain, verdict: Verdict | None) -> None:
    check = None if verdict is None else "passed" if verdict.is_pass else "failed"
    run.combined = Combined(combined_branch(run), chain[-1][1], check) if chain else Combined()
    run.combined_output = verdict.output if verdict and check == "failed" else ""


def _hand_over(store: RunStore) -> None:
    """Let each follow-up that became a task answer for its step, and for the earlier follow-ups of that."""
    graph = store.graph()
    for family in {tuple(graph.family(node.n)) for node in graph if node.continues}:
        tasks = [*map(store.task, family)]
        for at, task in enumerate(tasks, 1):
            combined = [each for each in tasks[at:] if each.combined == "yes"]
            applies = {
                "tests": any(task.n in each.findings.covers for each in combined),
                "undone": any(each.restores and each.continues == task.n for each in combined),
                "verdict": combined,
                "unfinished": combined or any(each.state == "no-change" and not each.dropped_by for each in tasks[at:]),
            }
            task.taken_over = [kind for kind, is_true in applies.items() if is_true]
            store.put(task)


def _search(
    history: CombinedHistory, run: Run, start: Chain, parts: list[Node], checks: Checks
) -> tuple[Chain, dict[int, str]]:
    """Return the merges that extend `start`, and the output for each task that breaks the check."""

    def fails(link: tuple[Node, str]) -> bool:
        return not checks.passes(link[1])

    chain = history.extend(start, parts)
    breaking: dict[int, str] = {}
    good = len(start)
    while run.options.check and good < len(chain):
        if len(breaking) * _TASKS_PER_CULPRIT <= good + len(breaking):
            if not fails(chain[-1]):
                break
            good = bisect.bisect_left(chain, True, good, len(chain) - 1, key=fails)
        suspect, commit = chain[good]
        verdict = checks.confirmed(commit)
        if verdict.is_pass:
            good += 1
            continue
        if good == 0 and _is_broken(run, checks.confirmed(run.base)):  # the fault is the machine's, and no task's
            checks.forget()
            return chain, breaking
        breaking[suspect.n] = verdict.output
        chain = history.extend(chain[:good], parts[parts.index(suspect) + 1 :])
    if chain and run.options.check and not checks.fresh(chain[-1][1]).is_pass:  # a stored pass no longer holds
        checks.forget()
        return _search(history, run, [], [*(part for part, _ in start), *parts], checks)
    return chain, breaking


def _is_broken(run: Run, base: Verdict) -> bool:
    return not base.is_pass if run.options.base_check else base.outcome == "setup-error" and not run.base_lacks_setup
