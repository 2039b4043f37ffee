"""Find the tasks whose work the tip of a series no longer has."""

from fleettrio.runs.audit.line_changes import paths_of
from fleettrio.runs.audit.remains import remains
from fleettrio.runs.audit.trees import Blobs, blobs_of
from fleettrio.runs.git.command import Git
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.patches import Patch
from fleettrio.runs.model.records import Run
from fleettrio.runs.runner.series import Link, Series


def undone_tasks(git: Git, run: Run, graph: Graph, series: Series) -> dict[int, int]:
    """Return the tasks of which the tip lacks a patch, each with the task that has removed it. The user is 0."""
    links = series.links
    changed = [paths_of(git, [link.span]) for link in links]
    last_change = {path: at for at, paths in enumerate(changed) for path in paths}
    undone = {}
    with blobs_of(git) as blobs:
        for at, link in enumerate(links):
            node = link.node
            if node.is_own:  # the tests of its gaps tell whether a repair is still there
                continue
            if any(patch.fate == "reverted" for patch in node.patches):
                undone[node.n] = 0
                continue

            has_untouched_file = any(last_change[path] == at for path in changed[at])
            if has_untouched_file and len(node.patches) == 1:  # spare git the usual case
                continue
            is_merged = all(patch.fate for patch in node.patches)
            had_it, later = (run.head, links) if is_merged else (link.commit, links[at + 1 :])
            remover = _remover(blobs, node, had_it, later)
            if remover and not _may_replace(graph, remover, node):
                undone[node.n] = remover.n
    return undone


def _may_replace(graph: Graph, later: Node, node: Node) -> bool:
    """Return whether a task is a follow-up or a repair of another."""
    is_repair = bool(later.repairs) and node.n in later.after
    return is_repair or later.n in graph.family(node.n)


def _remover(blobs: Blobs, node: Node, had_it: str, later: list[Link]) -> Node | None:
    """Return the first of the later tasks that has left nothing of a patch, unless the last has some of it."""

    def has(patch: Patch, commit: str) -> bool:
        return remains(blobs, patch.start, patch.end, commit)

    for patch in node.patches if later else ():
        if not has(patch, later[-1].commit) and has(patch, had_it):
            return next(link.node for link in later if not has(patch, link.commit))
    return None
