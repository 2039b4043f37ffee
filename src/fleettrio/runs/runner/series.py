"""Replay the tasks' patches on the user's commit, with one plain commit for each task."""

import dataclasses
import re
from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple

from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model.answers import last_answer
from fleettrio.runs.model.forge_text import defuse
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.patches import Form, Span, spans_of
from fleettrio.runs.model.records import Run
from fleettrio.runs.reading.task_file import whole_title

_DIVIDER = re.compile(r"(?m)^(?=---\s|\S -+ >8 -+$)")
"""The start of a line at which git would stop looking for trailers."""


class Piece(NamedTuple):
    """A span of a task's own work, as it is replayed on the commit `parent`."""

    of: Span
    form: Form | None
    """The settlement that stands in for it."""
    parent: str

    @property
    def taken(self) -> Span:
        return self.form.span if self.form else self.of


class Link(NamedTuple):
    """A task in the series. Its `commit` is its `parent` if the work before it has all that it does."""

    node: Node
    parent: str
    commit: str
    pieces: list[Piece]

    @property
    def span(self) -> Span:
        return Span(self.parent, self.commit)

    @property
    def forms(self) -> list[Form]:
        return [piece.form for piece in self.pieces if piece.form]


class Conflict(NamedTuple):
    """A piece that cannot be replayed after the tasks `before`."""

    node: Node
    piece: Piece
    files: list[str]
    before: list[int]


@dataclasses.dataclass
class Series:
    """The result of a replay."""

    tip: str
    units: list[list[Link]] = dataclasses.field(default_factory=list)
    """Each is a task that has passed, after any steps that have left the check failing for it."""
    conflicts: dict[int, Conflict] = dataclasses.field(default_factory=dict)
    """By the last task of the unit."""
    causes: dict[int, int] = dataclasses.field(default_factory=dict)
    """For each task that is left out, itself or the predecessor with which it is."""

    @property
    def links(self) -> list[Link]:
        return [link for unit in self.units for link in unit]

    @property
    def incomplete_forms(self) -> list[Form]:
        """The forms that omit their changes to lock files, which no other has regenerated."""
        forms = [form for link in self.links for form in link.forms]
        regenerated = {span for form in forms for span in form.regenerates}
        return [form for form in forms if form.stale_locks and form.of not in regenerated]


@dataclasses.dataclass
class Replayer:
    """Replays the tasks of one moment of a run. `mask` removes secrets from a text."""

    store: RunStore
    repository: Repository
    mask: Callable[[str], str]
    run: Run
    graph: Graph
    takes_stale_locks: bool = False
    """Whether it may use the forms whose lock files an agent has yet to regenerate."""
    _refused: list[Form] = dataclasses.field(default_factory=list, init=False)

    def replay(
        self, nodes: Graph | list[Node], without: Collection[int] = (), required: Collection[int] = ()
    ) -> Series:
        """Replay the tasks that have passed, except those `without`, those that conflict, and what builds on them.

        A step that has left the check failing waits for the step that fixes it, unless it is `required`.
        """
        self._refused = []
        series = self._replay(nodes, without, required)
        while series.incomplete_forms and not self.takes_stale_locks:
            self._refused += series.incomplete_forms
            series = self._replay(nodes, without, required)
        return series

    def _replay(self, nodes: Iterable[Node], without: Collection[int], required: Collection[int]) -> Series:
        series = Series(self.run.head)
        failing: list[Node] = []
        for node in nodes:
            cause = next((series.causes[n] for n in node.after if n in series.causes), 0)
            if node.dropped_by or node.n in without:
                series.causes[node.n] = node.n
            elif cause:
                series.causes[node.n] = cause
            elif node.is_left_failing and node.n not in required:
                failing.append(node)
            elif node.patches and (node.has_passed_work or node.n in required):
                fixed = [each for each in failing if self.graph.builds_on(node.n, each.n)]
                if self._add_unit(series, [*fixed, node]):
                    failing = [each for each in failing if each not in fixed]
        return series

    def forms_of(self, node: Node, span: Span) -> list[Form | None]:
        """Return the forms in which a span may be replayed, newest first. The last is the task's own."""
        return [*(form for form in reversed(node.forms) if form.of == span and self._is_usable(form)), None]

    def _is_usable(self, form: Form) -> bool:
        if any(self.graph[n].dropped_by for n in form.against):
            return False
        if form in self._refused:
            return False
        return self.repository.objects.git.contains(self.run.head, form.onto)

    def _add_unit(self, series: Series, nodes: list[Node]) -> bool:
        """Add all of these tasks or, if one conflicts, none."""
        unit: list[Link] = []
        for node in nodes:
            found = self._link(unit[-1].commit if unit else series.tip, node)
            if isinstance(found, Conflict):
                before = [link.node.n for link in (*series.links, *unit)]
                series.conflicts[nodes[-1].n] = found._replace(before=before)
                series.causes[nodes[-1].n] = nodes[-1].n
                return False
            unit.append(found)

        series.units.append(unit)
        series.tip = unit[-1].commit
        return True

    def _link(self, parent: str, node: Node) -> Link | Conflict:
        commit = parent
        pieces = []
        for span in spans_of(node.patches):
            choices = [Piece(span, form, commit) for form in self.forms_of(node, span)]
            piece = next((each for each in choices if self._replayed(each)[0]), None)
            if not piece:
                return Conflict(node, choices[0], self._replayed(choices[0])[1], [])
            pieces.append(piece)
            commit = self._commit(parent, node, self._replayed(piece)[0])
        return Link(node, parent, commit, pieces)

    def _replayed(self, piece: Piece) -> tuple[str, list[str]]:
        start, end = piece.taken.start, piece.taken.end
        return self.repository.replayed(piece.parent, start, end, is_on_start=start == self.run.head)

    def _commit(self, parent: str, node: Node, tree: str) -> str:
        if tree == self.repository.tree_of(parent):
            return parent

        objects = self.repository.objects
        # Each settlement replays the same tasks again. Only a new patch or an erasure changes a message.
        question = ("link", parent, tree, f"{node.n} {node.patches[-1].end} {len(node.patches)} {node.is_erased}")
        return objects.git.memory.recall(question, lambda: objects.commit(tree, [parent], self._message(node)))

    def _message(self, node: Node) -> str:
        task = self.store.task(node.n)
        title = whole_title(task.text)
        is_cut = task.title.endswith("…") and title.startswith(task.title[:-1])
        text = defuse(self.mask(f"{title if is_cut else task.title}\n\n{last_answer(task).expandtabs(4)}".strip()))

        kind = "Repair" if task.repairs else "Task"
        trailers = "\n".join(f"Fleettrio-{kind}: {self.run.name}/{n}" for n in node.owners)
        return _DIVIDER.sub("  ", f"{text}\n\n{trailers}")  # git takes no trailer from an earlier paragraph
