"""Merge the tasks that succeeded, in order, and leave out those that conflict or break the check."""

import bisect

from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.verdicts import apply_verdicts
from fleettrio.runs.host.views import combined_branch
from fleettrio.runs.model.decisions import undecided
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.records import SUCCEEDED, Run
from fleettrio.runs.runner.combined_checks import Checks, Outdated
from fleettrio.runs.runner.combined_history import Chain, CombinedHistory
from fleettrio.runs.runner.workspace import Verdict, Workspace
from fleettrio.schema.runs import Combined

__all__ = ("combine", "parts_of")

_TASKS_PER_CULPRIT = 8
"""With more culprits than this, checking each merge in turn costs less than bisecting."""


def parts_of(graph: Graph) -> list[Node]:
    """Return the tasks that can be combined, each after its predecessors, and then any updates for them."""
    parts = sorted(filter(graph.can_combine, graph), key=lambda node: bool(node.sent))
    return parts if parts and not parts[0].sent else []


def combine(store: RunStore, repository: Repository, workspace: Workspace, *, is_last: bool) -> None:
    """Store the combined branch and each task's part in it, unless the results change meanwhile.

    `is_last` means that none of the run's agents is alive to disturb a check.
    """
    with store.transaction(writes=False):
        run = store.run()
        parts = parts_of(store.graph())
    checks = Checks(store, repository, workspace, run, is_last=is_last)
    history = CombinedHistory(store, repository, parts, workspace.checkout.mask)
    try:
        chain, breaking = _search(history, run, parts, checks)
        verdict = checks.fresh(chain[-1][1]) if chain and run.options.check else None
    except Outdated:
        return
    contained = {each for part, _ in chain for each in ((part.n, part.commit), *part.contains.items())}
    left_out = {part.n: "breaks-check" if part.n in breaking else "conflict" for part in parts}
    flaky = {part.n for part, commit in chain if commit in checks.flaky}
    with store.editing_run() as stored:
        if stored.revision != run.revision:
            return
        for task in store.tasks(*SUCCEEDED):
            is_merged = task.n in left_out and (task.n, task.commit) in contained
            task.combined = "yes" if is_merged else left_out.get(task.n, "dropped")
            task.output = breaking.get(task.n, task.output)
            task.findings.is_flaky |= task.n in flaky
            store.put(task)
        for task in (task for task in store.tasks("check-failed") if task.is_left_failing and not task.dropped_by):
            task.combined = "yes" if (task.n, task.commit) in contained else None
            store.put(task)
        for verification in store.verifications():
            if verification.repairs:
                apply_verdicts(store, verification)
        _hand_over(store)
        stored.undecided = undecided(store.tasks())
        check = None if verdict is None else "passed" if verdict.is_pass else "failed"
        stored.combined = Combined(combined_branch(run), chain[-1][1], check) if chain else Combined()
        stored.combined_output = verdict.output if verdict and check == "failed" else ""
        stored.combined_revision = run.revision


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


def _search(history: CombinedHistory, run: Run, parts: list[Node], checks: Checks) -> tuple[Chain, dict[int, str]]:
    """Return the merges, and the output for each task that breaks the check."""

    def fails(link: tuple[Node, str]) -> bool:
        return not checks.passes(link[1])

    chain = history.extend([], parts)
    breaking: dict[int, str] = {}
    good = 0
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
        return _search(history, run, parts, checks)
    return chain, breaking


def _is_broken(run: Run, base: Verdict) -> bool:
    return not base.is_pass if run.options.base_check else base.outcome == "setup-error" and not run.base_lacks_setup
