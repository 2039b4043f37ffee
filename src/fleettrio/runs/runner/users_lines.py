"""Find where the series has undone what the user has committed since the run began."""

import hashlib
from collections.abc import Iterable

from fleettrio.runs.audit.line_changes import Delta, delta_of, lost_lines, paths_of, returned_lines
from fleettrio.runs.audit.patch import as_patch
from fleettrio.runs.audit.trees import Blobs
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.patches import Span, WrongLine, spans_of
from fleettrio.runs.model.records import Hold, Run
from fleettrio.runs.runner.series import Series


def hold_of(n: int, lines: Iterable[WrongLine]) -> Hold:
    ordered = sorted(lines)
    key = hashlib.sha256(ascii([*map(tuple, ordered)]).encode()).hexdigest()
    return Hold(n, key, as_patch((line.path, [line.sign + line.text]) for line in ordered))


class UsersLines:
    """The changes from the base, and from each earlier update, to the user's present commit."""

    def __init__(self, blobs: Blobs, run: Run, graph: Graph) -> None:
        self._blobs = blobs
        self._run = run
        self._spans = [Span(commit, run.head) for commit in dict.fromkeys((run.base, *run.heads)) if commit != run.head]
        self._paths = paths_of(blobs.git, self._spans)
        patches = (patch for node in graph for patch in node.patches)
        self._merged = [Span(patch.start, patch.end) for patch in patches if patch.fate == "merged"]

    def wrong_in(self, node: Node, result: Span) -> list[WrongLine]:
        """Return the lines of the user's that `result`, which is a task's work in the series, loses or brings back."""
        if not self._paths:
            return []

        # Only work from before the user's changes can have the same lines by chance.
        own_spans = spans_of(patch for patch in node.patches if patch.onto == self._run.base)
        paths = self._paths & paths_of(self._blobs.git, [result, *own_spans])
        if not paths:
            return []

        deltas = self._delta(paths), delta_of(self._blobs, own_spans), delta_of(self._blobs, [result])
        return lost_lines(*deltas) + returned_lines(*deltas)

    def holds(self, series: Series) -> list[Hold]:
        """Return the lines that are still wrong at the tip, by the task that has made them so."""
        holds = []
        for link in series.links:
            if not (wrong := self.wrong_in(link.node, link.span)):
                continue
            at_tip = delta_of(self._blobs, [Span(self._run.head, series.tip)], {line.path for line in wrong})
            sides = {"-": at_tip.removed, "+": at_tip.added}
            if wrong := [line for line in wrong if (line.path, line.text) in sides[line.sign]]:
                holds.append(hold_of(link.node.n, wrong))
        return holds

    def _delta(self, paths: set[str]) -> Delta:
        """Return the user's own changes to these files. The tasks that the user has merged are not among them."""
        users = Delta()
        for span in self._spans:
            delta = delta_of(self._blobs, [span], paths)
            users.added |= delta.added
            users.removed |= delta.removed
            users.remaining |= delta.remaining
        users.discount(delta_of(self._blobs, self._merged, paths))
        return users
