"""The order of a run's tasks, and what follows from it, without I/O."""

import hashlib
import heapq
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator

import msgspec

from fleettrio.errors import USAGE
from fleettrio.runs.model.patches import Form, Patch
from fleettrio.runs.model.records import SUCCEEDED, UNFINISHED, UNSTARTED, Claim, RunError, Task
from fleettrio.schema.runs import MAX_TASKS


class Node(msgspec.Struct, kw_only=True):
    """The small fields of a `Task`."""

    n: int
    key: str
    title: str
    state: str
    after: list[int] = []
    blocked_by: list[int] = []
    continues: int = 0
    answers_for: list[str] = []
    commit: str = ""
    origin: str = ""
    patches: list[Patch] = []
    forms: list[Form] = []
    place: int = 0
    basis: str = ""
    files: list[str] = []
    follow_ups: dict[str, str] = {}
    fallback: str = ""
    combined: str | None = None
    left: str = ""
    denied: list[str] = []
    accepted: list[str] = []
    waived: str = ""
    dropped_by: str = ""
    is_erased: bool = False
    is_update: bool = False
    is_left_failing: bool = False
    is_settled: bool = False
    settled_for: list[str] = []
    settlements: int = 0
    settles: list[int] = []
    verifies: list[int] = []
    subjects: dict[int, str] = {}
    is_verifying: bool = False
    claims: list[Claim] = []
    repairs: list[int] = []

    @property
    def is_own(self) -> bool:
        """Whether the run has added it for itself."""
        return self.n > MAX_TASKS

    @property
    def is_present(self) -> bool:
        """Whether the combined work has all that it has done, which may be nothing."""
        has_nothing = self.state == "no-change" and not self.combined
        return not self.dropped_by and (self.combined == "yes" or has_nothing)

    @property
    def has_passed_work(self) -> bool:
        return self.state in (*SUCCEEDED, "no-change") or bool(self.fallback)

    @property
    def owners(self) -> list[int]:
        """The listed tasks that answer for its work."""
        return self.repairs or [self.n]


class Graph:
    """A run's tasks at one moment. Iteration yields predecessors first, and otherwise goes by place and number."""

    def __init__(self, nodes: Collection[Node]) -> None:
        self._nodes = {node.n: node for node in nodes}
        self._follow_ups = sorted((node for node in nodes if node.continues), key=lambda node: node.n)
        self.settling = {n for node in nodes for n in node.settles}
        """The tasks for which a settlement is at work."""
        self._ancestors: dict[int, int] = {}
        """A bit for each."""
        successors = defaultdict[int, list[Node]](list)
        for node in nodes:
            for n in node.after:
                successors[n].append(node)
        missing = {node.n: len(node.after) for node in nodes}
        ready = sorted((node.place, node.n) for node in nodes if not node.after)
        while ready:
            _, n = heapq.heappop(ready)
            self._ancestors[n] = self._behind(self[n].after) | sum(1 << each for each in self[n].after)
            for node in successors[n]:
                missing[node.n] -= 1
                if not missing[node.n]:
                    heapq.heappush(ready, (node.place, node.n))
        if stuck := self._nodes.keys() - self._ancestors.keys():
            problem = f"the new order makes task {min(stuck)} wait for a task that builds on it"
            raise RunError("cycle", problem, "restore the order of the tasks that have begun", USAGE)

    def __getitem__(self, n: int) -> Node:
        return self._nodes[n]

    def __contains__(self, n: int) -> bool:
        return n in self._nodes

    def __iter__(self) -> Iterator[Node]:
        return (self[n] for n in self._ancestors)

    def builds_on(self, n: int, other: int) -> bool:
        return bool(self._ancestors[n] >> other & 1)

    def note_state(self, task: Task) -> None:
        """Record a change to a task that keeps its place in the order."""
        self._nodes[task.n] = msgspec.convert(task, Node, from_attributes=True)

    def ancestors(self, n: int) -> list[Node]:
        return [node for node in self if self.builds_on(n, node.n)]

    def basis(self, n: int) -> str:
        """Return a digest of the work on which a task builds."""
        ends = sorted(node.patches[-1].end for node in self.ancestors(n) if node.patches)
        return hashlib.sha256(" ".join(ends).encode()).hexdigest()[:16]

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
        return [node for node in self.descendants(n) if node.has_passed_work or node.state in ("working", "checking")]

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
            if state in UNSTARTED:
                state = "blocked" if blockers else "waiting" if must_wait else "queued"
                yield node, state, sorted(blockers)
            if state in UNFINISHED or (must_wait and (state == "no-change" or node.is_left_failing)):
                awaited.add(node.n)
            is_usable = state in SUCCEEDED or node.is_left_failing
            if node.dropped_by or not (is_usable or state in (*UNFINISHED, "blocked", "no-change")):
                causes[node.n] = {node.n}
            else:
                causes[node.n] = blockers if state in ("blocked", "no-change") else set()

    def _behind(self, numbers: Iterable[int]) -> int:
        bits = 0
        for n in numbers:
            bits |= self._ancestors[n]
        return bits
