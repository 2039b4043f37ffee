"""The order of a run's tasks, and what follows from it, without I/O."""

import heapq
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator

import msgspec

from fleettrio.errors import USAGE
from fleettrio.runs.model.records import SUCCEEDED, UNFINISHED, UNSTARTED, RunError, Task


class Node(msgspec.Struct, kw_only=True):
    """The small fields of a `Task`."""

    n: int
    key: str
    title: str
    state: str
    after: list[int] = []
    blocked_by: list[int] = []
    continues: int = 0
    sent: str = ""
    commit: str = ""
    contains: dict[int, str] = {}
    combined: str | None = None
    dropped_by: str = ""
    is_erased: bool = False
    is_left_failing: bool = False
    is_settling: bool = False
    settled_for: list[str] = []
    verifier: int = 0
    verified: str | None = None
    verifies: list[int] = []
    is_verifying: bool = False
    repairs: list[int] = []


class Graph:
    """A run's tasks at one moment. Iteration yields predecessors first, and otherwise goes by number."""

    def __init__(self, nodes: Collection[Node]) -> None:
        self._nodes = {node.n: node for node in nodes}
        self._follow_ups = sorted((node for node in nodes if node.continues), key=lambda node: node.n)
        self._doubtful = {node.n for node in nodes if not self._is_wanted(node, None)}
        """All others are wanted with any commit."""
        self._ancestors: dict[int, int] = {}
        """A bit for each."""
        successors = defaultdict[int, list[Node]](list)
        for node in nodes:
            for n in node.after:
                successors[n].append(node)
        missing = {node.n: len(node.after) for node in nodes}
        ready = sorted(node.n for node in nodes if not node.after)
        while ready:
            n = heapq.heappop(ready)
            self._ancestors[n] = self._behind(self[n].after) | sum(1 << each for each in self[n].after)
            for node in successors[n]:
                missing[node.n] -= 1
                if not missing[node.n]:
                    heapq.heappush(ready, node.n)
        if stuck := self._nodes.keys() - self._ancestors.keys():
            problem = f"the new order makes task {min(stuck)} wait for a task that builds on it"
            raise RunError("cycle", problem, "restore the order of the tasks that have begun", USAGE)

    def __getitem__(self, n: int) -> Node:
        return self._nodes[n]

    def __iter__(self) -> Iterator[Node]:
        return (self[n] for n in self._ancestors)

    def builds_on(self, n: int, other: int) -> bool:
        return bool(self._ancestors[n] >> other & 1)

    def note_state(self, task: Task) -> None:
        """Record a change to a task that keeps its place in the order."""
        self._nodes[task.n] = msgspec.convert(task, Node, from_attributes=True)
        self._doubtful.add(task.n)

    def descendants(self, *numbers: int) -> list[Node]:
        """Return all that builds on any of the tasks, and is not dropped."""
        bits = sum(1 << n for n in set(numbers))
        return [self[n] for n, behind in self._ancestors.items() if behind & bits and not self[n].dropped_by]

    def family(self, n: int) -> list[int]:
        """Return the step that a task is or continues, and that step's follow-ups which became tasks, oldest first."""
        while self[n].continues:
            n = self[n].continues
        found = [n]
        for node in self._follow_ups:
            if node.continues in found:
                found.append(node.n)
        return found

    def builders(self, n: int) -> list[Node]:
        """Return the tasks that have built on a task, or are doing so, and whose own work may be combined."""
        begun = (*SUCCEEDED, "no-change", "working", "checking")
        nodes = (node for node in self.descendants(n) if node.state in begun or node.is_settling)
        return [node for node in nodes if not self.has_unwanted_work(node.contains)]

    def furthest(self, numbers: Collection[int]) -> list[int]:
        """Return those on which none of the others builds."""
        behind = self._behind(numbers)
        return sorted(n for n in numbers if not behind >> n & 1)

    def sources(self, n: int) -> list[int]:
        """Return the tasks from whose commits a task starts: its predecessors, or theirs if they changed nothing."""
        found = set(self[n].after)
        for node in reversed([*self]):
            if node.n in found and not node.commit:
                found.remove(node.n)
                found.update(node.after)
        return sorted(found)

    def has_unwanted_work(self, contains: dict[int, str]) -> bool:
        """Return whether a commit with the work of these tasks can never be combined."""
        return not all(self._is_wanted(self[n], contains[n]) for n in contains.keys() & self._doubtful)

    def can_combine(self, node: Node) -> bool:
        is_final = not any(self[n].state in UNFINISHED for n in node.contains)
        return node.state in SUCCEEDED and is_final and not (node.dropped_by or self.has_unwanted_work(node.contains))

    def unstarted(self) -> Iterator[tuple[Node, str, list[int]]]:
        """Yield each task that has yet to start, with its due state and the tasks that block it."""
        causes: dict[int, set[int]] = {}  # what blocks the successors of each
        awaited: set[int] = set()
        for node in self:
            blockers = {cause for n in node.after for cause in causes[n]}
            if len(furthest := self.furthest(node.after)) > 1:  # a failure could not be told from one of the merge
                blockers.update(n for n in furthest if self[n].is_left_failing)
            must_wait = not awaited.isdisjoint(node.after)
            state = node.state
            if state in UNSTARTED and not node.is_settling:
                state = "blocked" if blockers else "waiting" if must_wait else "queued"
                yield node, state, sorted(blockers)
            if state in UNFINISHED or (must_wait and (state == "no-change" or node.is_left_failing)):
                awaited.add(node.n)
            is_usable = (state in SUCCEEDED or node.is_left_failing) and not self.has_unwanted_work(node.contains)
            if node.dropped_by or not (is_usable or state in (*UNFINISHED, "blocked", "no-change")):
                causes[node.n] = {node.n}
            else:
                causes[node.n] = blockers if state in ("blocked", "no-change") else set()

    def _behind(self, numbers: Iterable[int]) -> int:
        bits = 0
        for n in numbers:
            bits |= self._ancestors[n]
        return bits

    @staticmethod
    def _is_wanted(node: Node, commit: str | None) -> bool:
        may_succeed = node.state in (*SUCCEEDED, *UNFINISHED)
        return not node.dropped_by and (may_succeed or (node.is_left_failing and node.commit == commit))
