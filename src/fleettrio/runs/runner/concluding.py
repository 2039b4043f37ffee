"""Gather the evidence about a series that `model.judge` needs, and that no single task shows."""

from fleettrio.runs.audit.line_changes import whole_blobs
from fleettrio.runs.model.records import Evidence
from fleettrio.runs.model.states import all_admissions
from fleettrio.runs.model.verification import gaps_of
from fleettrio.runs.runner.combined_checks import Checks
from fleettrio.runs.runner.gap_tests import closes_gap
from fleettrio.runs.runner.lost_work import lost_by_forms
from fleettrio.runs.runner.needed_edits import EditSearch
from fleettrio.runs.runner.series import Replayer, Series
from fleettrio.runs.runner.undone import undone_tasks
from fleettrio.runs.runner.users_lines import UsersLines


def gather_evidence(replayer: Replayer, series: Series, checks: Checks, *, may_try: bool) -> Evidence:
    """Examine a series. A trial proves nothing, and `may_try` is false, if the tip itself fails the check."""
    run, graph = replayer.run, replayer.graph
    git = replayer.repository.objects.git
    links = [link for link in series.links if link.commit != link.parent]
    git.prefetch_changes([(link.parent, link.commit) for link in links])

    evidence = Evidence(commits={link.node.n: link.commit for link in links})
    evidence.undone = undone_tasks(git, run, graph, series)
    for link in links:
        if left := all_admissions(*(form.left for form in link.forms)):
            evidence.admissions[link.node.n] = left

    with whole_blobs(git) as blobs:
        evidence.wrong_lines = UsersLines(blobs, run, graph).holds(series) + lost_by_forms(blobs, series)
        if run.options.check and links:
            edits = EditSearch(replayer, blobs, links)
            evidence.needed_edits = edits.needed(checks if may_try else None)
            evidence.accepted_edits = sorted(edits.accepted)

    for hold in (*evidence.wrong_lines, *evidence.needed_edits):  # the user's own commits may have a secret
        hold.lines = replayer.mask(hold.lines)

    if run.options.check and may_try:
        evidence.closed_gaps = _closed_gaps(replayer, series.tip, checks)
    return evidence


def _closed_gaps(replayer: Replayer, tip: str, checks: Checks) -> list[tuple[int, int]]:
    def is_closed(verification: int, n: int) -> bool:
        task = replayer.store.task(verification)
        return closes_gap(replayer.run, replayer.repository, task, n, tip, checks.confirmed)

    graph = replayer.graph
    gaps = [(node.n, n) for node in graph for n in node.verifies if gaps_of(node, [n]) and not graph[n].dropped_by]
    return [gap for gap in gaps if is_closed(*gap)]
