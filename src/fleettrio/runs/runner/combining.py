"""Combine the tasks that succeeded into a series, and leave out those that conflict or break the check."""

import bisect
import contextlib

from fleettrio._util.usertext import escaped
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.views import bounded, combined_branch
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.patches import Span
from fleettrio.runs.model.records import SUCCEEDED, Run, Task
from fleettrio.runs.runner.combined_checks import Checks, Outdated
from fleettrio.runs.runner.concluding import gather_evidence
from fleettrio.runs.runner.series import Link, Replayer, Series
from fleettrio.runs.runner.settling import may_settle, queue_settlement
from fleettrio.runs.runner.workspace import Verdict, Workspace
from fleettrio.schema.runs import Combined

_TASKS_PER_CULPRIT = 8
"""With more culprits than this, checking each commit in turn costs less than bisecting."""
_MAX_CARRIERS = 10


class Combiner:
    """Stores the series, each task's part in it and the evidence about it, unless the results change meanwhile."""

    def __init__(self, store: RunStore, repository: Repository, workspace: Workspace) -> None:
        self._store = store
        self._repository = repository
        self._workspace = workspace

    def settles_conflicts(self) -> bool:
        """Queue a settlement if a task conflicts, which takes no check to find out. Return whether one is queued."""
        replayer = self._replayer()
        series = replayer.replay(replayer.graph)
        return bool(_settleable(replayer.run, series)) and self._settle(replayer, series, {})

    def combine(self, *, is_last: bool) -> bool:
        """Return whether the series is stored. If it `is_last`, no agent is alive, and a settlement may come first."""
        replayer = self._replayer()
        run = replayer.run
        checks = Checks(self._store, self._repository, self._workspace, run, is_last=is_last)
        with contextlib.suppress(Outdated):
            series, breaking = _search(replayer, checks, may_pause=is_last)
            if is_last and self._settle(replayer, series, breaking):
                return False

            has_work = any(link.commit != link.parent or link.node.commit for link in series.links)
            tip = series.tip if has_work else ""
            verdict = checks.fresh(tip) if tip and run.options.check else None
            evidence = gather_evidence(replayer, series, checks, may_try=verdict is None or verdict.is_pass)
            evidence.tip = tip
            with self._store.editing_run() as stored:
                if stored.revision != run.revision:
                    return False
                self._mark(replayer.graph, series, breaking)
                self._note_commits(series, checks.flaky)
                self._store.put_evidence(evidence)
                _record_branch(stored, tip, verdict)
                stored.combined_revision = run.revision
            return True
        return False

    def _replayer(self) -> Replayer:
        with self._store.transaction(writes=False):
            run, graph = self._store.run(), self._store.graph()
        return Replayer(self._store, self._repository, self._workspace.checkout.mask, run, graph)

    def _settle(self, replayer: Replayer, series: Series, breaking: dict[int, str]) -> bool:
        """Queue the settlement that is due, and return False if none is."""
        run, graph = replayer.run, replayer.graph
        conflicting = _settleable(run, series)
        culprits = [n for n in breaking if may_settle(run, graph[n], "breaks-check")]
        if not (conflicting or culprits):
            return False

        with self._store.transaction():
            if self._store.run().revision == run.revision:  # or else the next combining decides
                self._mark(graph, series, breaking, only_left_out=True)
                reason, numbers = ("breaks-check", culprits[:1]) if culprits else ("conflict", conflicting)
                queue_settlement(self._store, reason, numbers, [n for n in breaking if n not in numbers])
        return True

    def _mark(self, graph: Graph, series: Series, breaking: dict[int, str], *, only_left_out: bool = False) -> None:
        """Store each finished task's part in the series."""
        links = {link.node.n: link for link in series.links}
        for node in graph:
            link = links.get(node.n)
            is_finished = node.state in (*SUCCEEDED, "no-change") or node.is_left_failing
            if not is_finished or node.dropped_by or (link and only_left_out):
                continue

            combined = _part_of(node, link, series, breaking)
            is_settled = bool(link and link.forms)
            if (node.combined, node.is_settled) != (combined, is_settled) or node.n in series.causes:
                with self._store.editing(node.n) as task:
                    task.combined = combined
                    task.is_settled = is_settled
                    task.output = breaking.get(task.n, task.output)
                    _describe_conflict(task, graph, series)

    def _note_commits(self, series: Series, flaky: set[str]) -> None:
        """Record which commit has each patch, by which the user's clone can later tell that it has been merged."""
        for link in series.links:
            patches = (patch for patch in link.node.patches if not patch.fate)
            is_known = all(link.commit in patch.carriers for patch in patches)
            if link.commit == link.parent or (is_known and link.commit not in flaky):
                continue
            with self._store.editing(link.node.n) as task:
                task.findings.is_flaky |= link.commit in flaky
                for patch in task.patches:
                    if not patch.fate and link.commit not in patch.carriers:
                        patch.carriers = [*patch.carriers, link.commit][-_MAX_CARRIERS:]


def _settleable(run: Run, series: Series) -> list[int]:
    return [each.node.n for each in series.conflicts.values() if may_settle(run, each.node, "conflict")]


def _part_of(node: Node, link: Link | None, series: Series, breaking: dict[int, str]) -> str | None:
    """Return a task's `combined`."""
    if link:
        return "yes" if node.commit or link.commit != link.parent else None
    if node.is_left_failing or not (node.commit or node.n in series.conflicts or node.n in breaking):
        return None

    if not (cause := series.causes.get(node.n)):  # its record has a commit but no patch, so nothing was replayed
        return None
    if cause in breaking:
        return "breaks-check"
    return "conflict" if cause in series.conflicts else "dropped"


def _describe_conflict(task: Task, graph: Graph, series: Series) -> None:
    """Record the files in which a task, or the predecessor with which it is left out, conflicts, and with whom."""
    conflict = series.conflicts.get(series.causes.get(task.n, 0))
    files = [*map(escaped, conflict.files)] if conflict else []
    others = (graph[n] for n in (conflict.before if conflict else ()))
    rivals = (node for node in others if set(files).intersection(node.files) and not graph.builds_on(task.n, node.n))
    task.conflicts = bounded(files)
    task.conflicts_with = sorted({n for node in rivals for n in node.owners} - {task.n})


def _record_branch(run: Run, tip: str, verdict: Verdict | None) -> None:
    check = None
    if verdict:
        check = "passed" if verdict.is_pass else "failed"
    run.combined = Combined(combined_branch(run), tip, check) if tip else Combined()
    run.combined_output = verdict.output if verdict and check == "failed" else ""


def _search(replayer: Replayer, checks: Checks, *, may_pause: bool) -> tuple[Series, dict[int, str]]:
    """Return the series without the tasks that break the check, and the output for each of those.

    If it `may_pause`, it ends at the first of them that gets a settlement, since that changes all later commits.
    """

    def fails(unit: list[Link]) -> bool:
        return not checks.passes(unit[-1].commit)

    run, graph = replayer.run, replayer.graph
    series = replayer.replay(graph)
    breaking: dict[int, str] = {}
    good = 0
    while run.options.check and good < len(units := _changing(series)):
        culprits = len(breaking) + sum(bool(unit[-1].node.settlements) for unit in units[:good])
        if culprits * _TASKS_PER_CULPRIT <= good + len(breaking):
            if not fails(units[-1]):
                break
            good = bisect.bisect_left(units, True, good, len(units) - 1, key=fails)

        suspect = units[good][-1]
        verdict = checks.confirmed(suspect.commit)
        if verdict.is_pass:
            good += 1
            continue
        if good == 0 and _is_broken(run, checks.confirmed(run.head)):  # the fault is the machine's, or the user's
            checks.forget()
            return series, breaking

        breaking[suspect.node.n] = verdict.output
        series = replayer.replay(graph, without=breaking)
        if may_pause and may_settle(run, suspect.node, "breaks-check"):
            return series, breaking

    if _changing(series) and run.options.check and not checks.fresh(series.tip).is_pass:  # a stored pass is outdated
        checks.forget()
        return _search(replayer, checks, may_pause=may_pause)
    return series, breaking


def _changing(series: Series) -> list[list[Link]]:
    """Return the runs of commits that can be checked by themselves. One with an outdated lock file cannot."""
    groups: list[list[Link]] = []
    stale: set[Span] = set()
    for unit in series.units:
        if stale:
            groups[-1] += unit
        else:
            groups.append([*unit])
        for form in (form for link in unit for form in link.forms):
            stale |= {form.of} if form.stale_locks else set()
            stale.difference_update(form.regenerates)
    return [group for group in groups if group[-1].commit != group[0].parent]


def _is_broken(run: Run, base: Verdict) -> bool:
    return not base.is_pass if run.options.base_check else base.outcome == "setup-error" and not run.base_lacks_setup
