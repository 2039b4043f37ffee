"""Decide from the fates of their lines which parts of a run a commit has.

A part has arrived if ancestry shows that, or if the commit has had its lines in their places. A squash may lack a tenth
of them, as after a correction, but no whole file. The part is reverted if at least half have been removed again.
"""

import contextlib
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import Literal, NamedTuple

from fleettrio.runs.audit.names import LOCK
from fleettrio.runs.git.command import Change, GitError
from fleettrio.runs.laptop.fates import Fate, Head, Trace, Work

Standing = Literal["merged", "reverted", "absent"]
_Verdict = Literal[Standing, "replaced", "empty"]
"""Later work has `replaced` all its lines, or it is `empty` apart from undoing other work."""
_Key = tuple[str, str, bool]
"""A path, a line, and whether it is added."""
_ARRIVED_PER_MISSING = 9


class Combination(NamedTuple):
    """The combined work, which leads from the user's commit `start` to `tip`. The run began at `base`."""

    base: str
    start: str
    tip: str


class FetchedPart(NamedTuple):
    """A `Part`, with only those commits that the clone has."""

    origin: str
    commit: str
    final: str
    carriers: tuple[str, ...]
    after: tuple[int, ...]
    needs_no_change: bool


class Arrivals:
    """Judges the parts of one run, which it knows by their positions."""

    def __init__(self, head: Head, series: Combination, pieces: Sequence[FetchedPart]) -> None:
        self._head = head
        self._series = series
        self._pieces = pieces
        self._has_arrived = [any(one in head.gained for one in (each.commit, *each.carriers)) for each in pieces]
        self._chains = _chains_of(pieces, series.base)
        self._changes: dict[int, list[Change]] = {}
        self._traces: dict[int, list[Trace]] = {}
        self._makers = defaultdict[_Key, set[int]](set)
        self._touchers = defaultdict[str, set[int]](set)
        self._rewordings: dict[int, _Verdict] = {}
        if head.gained:
            with contextlib.suppress(GitError):  # a partial clone may lack a tree
                self._trace_parts()
                self._trace_rewordings()

    def standings(self, has_series: Callable[[], bool]) -> list[Standing]:
        """Judge each part by its lines and those that have replaced them, and then by what it builds on."""
        verdicts: dict[int, _Verdict] = {}
        implied: set[int] = set()
        for at, piece in reversed([*enumerate(self._pieces)]):
            verdicts[at] = self._verdict(at, verdicts)
            if verdicts[at] == "replaced":
                is_in_series = bool(piece.final) and piece.final == self._series.tip
                is_merged = at in implied or (is_in_series and has_series())
                if is_merged or not self._has_arrived[at]:
                    verdicts[at] = "merged" if is_merged else "absent"
            if verdicts[at] == "merged" or at in implied:
                implied.update(piece.after)
        for at in range(len(self._pieces)):
            verdicts[at] = self._in_context(at, verdicts)
        return [_standing(verdicts[at]) for at in range(len(self._pieces))]

    def _trace_parts(self) -> None:
        spans = {at: (one.origin, one.commit) for at, one in enumerate(self._pieces) if one.origin and one.commit}
        with contextlib.suppress(GitError):  # then each is read alone
            self._head.prefetch([*spans.values()], {one.final for one in self._pieces if one.final})
        for at, span in spans.items():
            with contextlib.suppress(GitError):
                changes = self._head.git.changes("diff-tree", *span)
                self._changes[at] = [one for one in changes if not LOCK.search(one.path)] or changes
        works = [Work(changes, self._pieces[at].final, self._has_arrived[at]) for at, changes in self._changes.items()]
        self._traces = dict(zip(self._changes, self._head.traces(works), strict=True))
        for at, traces in self._traces.items():
            for trace in traces:
                self._makers[_key(trace)].add(at)
                self._touchers[trace.path].add(at)

    def _trace_rewordings(self) -> None:
        """Judge what the series has made of each part whose own lines it lacks.

        Only the series' changes count, and so none of the user's lines.
        """
        reworded = [at for at, traces in self._traces.items() if any(map(self._is_reworded, traces))]
        if not reworded:
            return
        carriers = {carrier for at in reworded for carrier in self._pieces[at].carriers}
        parents = self._head.git.commits(f"{carrier}^" for carrier in carriers) if carriers else {}
        forms: list[tuple[int, tuple[str, str]]] = []
        for at in reworded:
            piece = self._pieces[at]
            forms += [(at, (parents[f"{one}^"], one)) for one in piece.carriers if f"{one}^" in parents]
            if piece.final == self._series.tip:
                forms.append((at, (self._series.start, self._series.tip)))
        self._head.git.prefetch_changes([*{span for _, span in forms}])
        works = [Work(self._changes_in(span, at), "", span[1] in self._head.gained) for at, span in forms]
        for (at, _), traces in zip(forms, self._head.traces(works), strict=True):
            # The files can also have other parts' changes, which prove nothing about this one.
            fates = Counter(trace.fate for trace in traces if self._makers.get(_key(trace), set()) <= {at})
            is_whole = all(trace.fate != "missing" for trace in traces)
            if fates and is_whole and self._rewordings.get(at) != "merged":
                self._rewordings[at] = "merged" if fates["kept"] > fates["removed"] else "reverted"

    def _changes_in(self, span: tuple[str, str], at: int) -> list[Change]:
        """Return the changes between two commits to the files of a part."""
        paths = {path for one in self._changes[at] for path in (one.path, self._head.name_of(one.path))}
        return [one for one in self._head.git.changes("diff-tree", *span) if one.path in paths]

    def _is_reworded(self, trace: Trace) -> bool:
        """Return whether the series may have put something else in the place of a mark."""
        # After an update, the series also lacks what the user has merged and removed.
        may_be_reverted = trace.was_seen and self._series.start != self._series.base
        return trace.fate != "kept" and not trace.is_in_final and not may_be_reverted

    def _verdict(self, at: int, later: dict[int, _Verdict]) -> _Verdict:
        """Judge a part by its lines, given the verdicts of the parts after it."""
        piece = self._pieces[at]
        if at not in self._traces:
            return "empty" if piece.needs_no_change or self._has_arrived[at] else "absent"
        if self._rewordings.get(at) == "reverted":  # what is left of the first wording is the user's own
            return "reverted"
        counted: list[Trace] = []
        is_replaced = False
        for trace in self._traces[at]:
            fate = self._fate(at, trace, later)
            if fate is None:
                is_replaced = True
            elif fate != "kept" or not self._undoes(at, trace):
                counted.append(trace._replace(fate=fate))
        if not counted:
            return "replaced" if is_replaced else "empty"
        if not self._has_arrived[at] and not _is_complete(counted):
            return "absent"
        kept = sum(trace.fate == "kept" for trace in counted)
        return "merged" if kept > len(counted) - kept else "reverted"

    def _fate(self, at: int, trace: Trace, later: dict[int, _Verdict]) -> Fate | None:
        """Return the fate of a mark, or of what has taken its place. Return None if nothing is left of either."""
        if trace.fate == "kept" or trace.is_in_final:
            return trace.fate
        successors = {later[other] for other in self._opponents(at, trace) if other > at}
        if "merged" in successors:
            return "kept"
        if "reverted" in successors:
            return "removed"
        if successors & {"empty", "replaced"}:
            return None
        if self._is_reworded(trace) and at in self._rewordings:
            return "kept"
        if self._is_reworded(trace) and self._has_arrived[at]:
            return None
        return trace.fate

    def _opponents(self, at: int, trace: Trace) -> Iterable[int]:
        """Return the parts that make the opposite change, and either build on this one or are built on."""
        others = self._makers.get((trace.path, trace.mark.line, not trace.mark.is_added), set())
        if trace.is_whole_file and not trace.is_in_final:
            others = self._touchers[trace.path]
        return (other for other in others if self._may_build_on(max(at, other), min(at, other)))

    def _may_build_on(self, at: int, other: int) -> bool:
        chain = self._chains[at]
        return other != at and (chain is None or other in chain)

    def _undoes(self, at: int, trace: Trace) -> bool:
        """Return whether a mark would also be there if neither this part nor some earlier work had arrived."""
        return trace.is_in_base or any(other < at for other in self._opponents(at, trace))

    def _in_context(self, at: int, verdicts: dict[int, _Verdict]) -> _Verdict:
        """Correct a verdict by those of the work that the part undoes, which would return without it."""
        verdict = verdicts[at]
        undone: set[int] = set()
        for trace in self._traces.get(at, ()):
            opponents = {other for other in self._opponents(at, trace) if other < at}
            if trace.is_in_base and not opponents:  # a follow-up can start from all tasks' work, in any wording
                opponents = {other for other in self._touchers[trace.path] if self._may_build_on(at, other)}
            undone |= opponents
        if verdict in ("empty", "replaced"):
            needed = {verdicts[other] for other in undone.union(self._pieces[at].after)}
            if self._has_arrived[at]:
                return "reverted" if "reverted" in needed or verdict == "replaced" else "merged"
            return "absent" if needed & {"absent", "reverted"} else "merged"
        if not self._has_arrived[at] and any(verdicts[other] == "absent" for other in undone):
            return "absent"
        return verdict


def _chains_of(pieces: Sequence[FetchedPart], base: str) -> list[set[int] | None]:
    """Return the parts whose commits lead from the base to each part's origin. None means that it may have any."""
    by_commit: dict[str, set[int]] = {base: set()}
    chains = []
    for at, piece in enumerate(pieces):
        chain = by_commit.get(piece.origin)
        chains.append(chain)
        if chain is not None and piece.commit:
            by_commit[piece.commit] = chain | {at}
    return chains


def _is_complete(traces: list[Trace]) -> bool:
    """Return whether so little is missing that it was probably corrected in a squash."""
    missing = [trace for trace in traces if trace.fate == "missing"]
    arrived = [trace for trace in traces if trace.fate != "missing"]
    if any(trace.is_whole_file for trace in missing):
        return False
    if {trace.path for trace in missing} - {trace.path for trace in arrived}:
        return False
    # Many removed lines must not make up for the few that replace them.
    allowed = Counter(trace.mark.is_added for trace in arrived)
    lacking = Counter(trace.mark.is_added for trace in missing)
    return all(count * _ARRIVED_PER_MISSING <= allowed[side] for side, count in lacking.items())


def _key(trace: Trace) -> _Key:
    return trace.path, trace.mark.line, trace.mark.is_added


def _standing(verdict: _Verdict) -> Standing:
    return "merged" if verdict == "merged" else "reverted" if verdict == "reverted" else "absent"
