"""Find the work that an agent has removed in a settlement, a repair or a merge."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from fleettrio._util.answers import shorten
from fleettrio._util.usertext import escaped
from fleettrio.runs.audit.line_changes import (
    delta_of,
    invented_lines,
    is_whole_file,
    lost_lines,
    paths_of,
    returned_lines,
    whole_blobs,
)
from fleettrio.runs.audit.names import is_test
from fleettrio.runs.audit.remains import prefetch, remains
from fleettrio.runs.audit.resolution import discarded
from fleettrio.runs.audit.trees import Blobs, blobs_of
from fleettrio.runs.git.command import Git
from fleettrio.runs.git.comparison import changed_files
from fleettrio.runs.git.objects import Objects
from fleettrio.runs.host.views import is_cut
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.patches import Span, WrongLine
from fleettrio.runs.model.records import Hold, Run, Settling, Task
from fleettrio.runs.model.verification import answered_count
from fleettrio.runs.runner.checking import examine_in
from fleettrio.runs.runner.series import Series
from fleettrio.runs.runner.users_lines import UsersLines, hold_of

_WEAKENED = "The strength of the task's tests, through these lines:"
_MAX_LOSS = 500
_MAX_STORED = 200
_MAX_LINES = 40


class Losses(NamedTuple):
    """What a settlement has lost."""

    work: str = ""
    """Whole tasks, whole sides of a conflict, and removals."""
    users_lines: Sequence[WrongLine] = ()
    task_lines: Sequence[WrongLine] = ()

    @property
    def lines(self) -> str:
        return "\n".join(
            (*_described(self.users_lines, "the operator"), *_described(self.task_lines, "a task", _WEAKENED))
        )


def lost_in_settlement(objects: Objects, run: Run, graph: Graph, settling: Settling, commit: str) -> Losses:
    """Find what a settlement has lost in `commit`."""
    git = objects.git
    node = graph[settling.n]
    result = Span(settling.origin, commit)
    with whole_blobs(git) as blobs:
        users = UsersLines(blobs, run, graph).wrong_in(node, result)
        lines = _compare(blobs, settling, commit, paths_of(git, [result, settling.taken]))
        if lines.lost or lines.invented:  # it may only follow what the other side has renamed in another file
            lines = _compare(blobs, settling, commit, None)

    # No earlier commit has the task's own tests, so no trial of the series would miss them.
    weakened = examine_in(run, objects, settling.taken.end, commit).counted if lines.invented else []
    wrong = [*lines.lost, *(line for line in lines.invented if line.path in weakened)]

    with blobs_of(git) as blobs:
        losses = _lost_tasks(blobs, map(graph.__getitem__, settling.before), settling.given, commit)
        own = settling.taken.start, settling.taken.end
        if not lines.is_adapted and remains(blobs, *own, settling.given) and not remains(blobs, *own, commit):
            losses.append(f"All changes of the task {node.title!r}.")

        sides = discarded(blobs, settling.given, settling.conflicts, commit) if settling.conflicts else ()
        for path, text in sides:
            if not _is_users(text, users):
                losses.append(f"One side of a conflict in {path}:\n{shorten(text, _MAX_LOSS)}")

    losses += _described([line for line in lines.returned if line not in users], "other work")
    task_lines = [WrongLine(escaped(line.path), line.sign, escaped(line.text)) for line in wrong if line not in users]
    return Losses("\n".join(losses), users, task_lines[:_MAX_STORED])


class _Lines(NamedTuple):
    """How a settlement differs from the sum of its two sides."""

    lost: list[WrongLine]
    returned: list[WrongLine]
    """A conflict shows the lines that the other side has removed, such as a dropped task's, like the task's own."""
    invented: list[WrongLine]
    """In the task's own tests."""
    is_adapted: bool
    """Whether each line that the task adds is there, even if it is reworded."""


def _compare(blobs: Blobs, settling: Settling, commit: str, paths: set[str] | None) -> _Lines:
    """Compare a settlement with the task, and with what the other side has done to `paths`, or to all files."""
    theirs = delta_of(blobs, [Span(settling.taken.start, settling.origin)], paths)
    own = delta_of(blobs, [settling.taken])
    result = delta_of(blobs, [Span(settling.origin, commit)])
    own_lost = lost_lines(own, theirs, delta_of(blobs, [Span(settling.taken.end, commit)], paths))

    own_tests = {path for path, _ in own.added if is_test(path)}
    return _Lines(
        lost=lost_lines(theirs, own, result) + own_lost,
        returned=returned_lines(theirs, own, result),
        invented=[line for line in invented_lines(theirs, own, result) if line.path in own_tests],
        is_adapted=bool(own.added and result.added) and not own_lost,
    )


def lost_by_forms(blobs: Blobs, series: Series) -> list[Hold]:
    """Return the lines of tasks that the settlements in a series have lost, unless later work has restored them."""
    holds = []
    for link in series.links:
        if not (lost := {line for form in link.forms for line in form.lost}):
            continue
        since = delta_of(blobs, [Span(link.commit, series.tip)])
        sides = (("-", since.added), ("+", since.removed))
        undone = {WrongLine(escaped(path), sign, escaped(text)) for sign, places in sides for path, text in places}
        if lost := lost - undone:
            holds.append(hold_of(link.node.n, lost))
    return holds


def lost_in_own_merge(git: Git, task: Task, carried: Span, commit: str) -> str:
    """Describe what a task has undone of other work, when it got its earlier work as a conflict with that."""
    result = Span(task.footing.origin, commit)
    with whole_blobs(git) as blobs:
        theirs = delta_of(blobs, [Span(carried.start, result.start)], paths_of(git, [result, carried]))
        deltas = theirs, delta_of(blobs, [carried]), delta_of(blobs, [result])

    if len(task.follow_ups) > answered_count(task):  # the operator's follow-up may choose a side, and keep a file
        wrong = [line for line in returned_lines(*deltas) if not is_whole_file(line)]
    else:
        wrong = lost_lines(*deltas) + returned_lines(*deltas)
    return "\n".join(_described(wrong, "other work"))


def lost_in_repair(git: Git, graph: Graph, repair: Task, commit: str) -> str:
    """Describe the work that a repair has removed. It may replace that of its own tasks, such as a stub."""
    others = (node for node in graph if node.combined == "yes" and node.n not in repair.after)
    with blobs_of(git) as blobs:
        return "\n".join(_lost_tasks(blobs, others, repair.footing.origin, commit))


def _lost_tasks(blobs: Blobs, nodes: Iterable[Node], before: str, after: str) -> list[str]:
    changed = set(changed_files(blobs.git, before, after))
    suspects = [node for node in nodes if _may_be_gone(node, changed)]
    prefetch(blobs, [(node.origin, node.commit) for node in suspects if not is_cut(node.files)], after)
    return [
        f"All changes of the task {node.title!r}."
        for node in suspects
        if not remains(blobs, node.origin, node.commit, after) and remains(blobs, node.origin, node.commit, before)
    ]


def _may_be_gone(node: Node, changed: Collection[str]) -> bool:
    """Spare git the usual case, in which one of a task's files is untouched."""
    return bool(node.files) and (is_cut(node.files) or all(path in changed for path in node.files))


def _is_users(side: str, users: list[WrongLine]) -> bool:
    """Return whether all lines of a discarded side are among the user's wrong lines."""
    known = {"".join(escaped(line.text.expandtabs(4)).split()) for line in users}
    lines = ("".join(line.split()) for line in side.removeprefix("(the removal of these lines)\n").split("\n"))
    return known.issuperset(lines)


def _described(lines: Sequence[WrongLine], author: str, added: str = "") -> Iterator[str]:
    headings = {
        "-": f"These lines, which {author} has added:",
        "+": added or f"The removal of these lines by {author}:",
    }
    for sign, heading in headings.items():
        if shown := [escaped(f"{line.path}: {line.text}") for line in lines if line.sign == sign][:_MAX_LINES]:
            yield "\n".join((heading, *(shorten(line, _MAX_LOSS) for line in shown)))
