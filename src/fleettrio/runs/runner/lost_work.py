"""Find the work that a settlement, a repair or any later task has removed."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from fleettrio._util.answers import shorten
from fleettrio._util.usertext import escaped
from fleettrio.runs.audit.line_changes import (
    delta_of,
    invented_lines,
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
from fleettrio.runs.model.patches import Patch, Span, WrongLine
from fleettrio.runs.model.records import Hold, Run, Settling, Task
from fleettrio.runs.model.verification import answered_count
from fleettrio.runs.runner.checking import examine_in
from fleettrio.runs.runner.series import Link, Series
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

        paths = paths_of(git, [result, settling.taken])
        theirs = delta_of(blobs, [Span(settling.taken.start, settling.origin)], paths)
        ours, applied = delta_of(blobs, [settling.taken]), delta_of(blobs, [result])
        from_own_side = delta_of(blobs, [Span(settling.taken.end, commit)], paths)

    # A conflict shows the lines that the other side has removed, such as a dropped task's, like the task's own.
    returned = returned_lines(theirs, ours, applied)
    own_lost = lost_lines(ours, theirs, from_own_side)
    lost = lost_lines(theirs, ours, applied) + own_lost

    # No earlier commit has the task's own tests, so no trial of the series would miss them.
    own_tests = {path for path, _ in ours.added if is_test(path)}
    if invented := [line for line in invented_lines(theirs, ours, applied) if line.path in own_tests]:
        weakened = examine_in(run, objects, settling.taken.end, commit).counted
        lost += (line for line in invented if line.path in weakened)

    with blobs_of(git) as blobs:
        losses = _lost_tasks(blobs, map(graph.__getitem__, settling.before), settling.given, commit)
        own = settling.taken.start, settling.taken.end
        is_adapted = bool(ours.added and applied.added) and not own_lost
        if not is_adapted and remains(blobs, *own, settling.given) and not remains(blobs, *own, commit):
            losses.append(f"All changes of the task {node.title!r}.")

        sides = discarded(blobs, settling.given, settling.conflicts, commit) if settling.conflicts else ()
        for path, text in sides:
            if not _is_users(text, users):
                losses.append(f"One side of a conflict in {path}:\n{shorten(text, _MAX_LOSS)}")

    losses += _described([line for line in returned if line not in users], "other work")
    task_lines = [WrongLine(escaped(line.path), line.sign, escaped(line.text)) for line in lost if line not in users]
    return Losses("\n".join(losses), users, task_lines[:_MAX_STORED])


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

    may_choose_side = len(task.follow_ups) > answered_count(task)  # the operator has asked for this turn
    lost = [] if may_choose_side else lost_lines(*deltas)
    return "\n".join(_described([*lost, *returned_lines(*deltas)], "other work"))


def lost_in_repair(git: Git, graph: Graph, repair: Task, commit: str) -> str:
    """Describe the work that a repair has removed. It may replace that of its own tasks, such as a stub."""
    others = (node for node in graph if node.combined == "yes" and node.n not in repair.repairs)
    with blobs_of(git) as blobs:
        return "\n".join(_lost_tasks(blobs, others, repair.footing.origin, commit))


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
            if remover and not (remover.n in graph.family(node.n) or node.n in remover.repairs):
                undone[node.n] = remover.n
    return undone


def _remover(blobs: Blobs, node: Node, had_it: str, later: list[Link]) -> Node | None:
    """Return the first of the later tasks that has left nothing of a patch, unless the last has some of it."""

    def has(patch: Patch, commit: str) -> bool:
        return remains(blobs, patch.start, patch.end, commit)

    for patch in node.patches if later else ():
        if not has(patch, later[-1].commit) and has(patch, had_it):
            return next(link.node for link in later if not has(patch, link.commit))
    return None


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
