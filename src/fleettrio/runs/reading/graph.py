"""Turn the entries that a reader has found into tasks, with keys and with predecessors first."""

import graphlib
import hashlib
import heapq
import itertools
import re
import unicodedata
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from fleettrio._util.answers import shorten
from fleettrio.runs.reading.task_file import OMITTED, Item, TaskFile, TaskFileError
from fleettrio.schema.runs import MAX_TASKS, MAX_TEXT, NewTask

State = Literal["open", "finished", "postponed", "context"]
"""Context is no task, but has a key, because a run may have it from another reading."""
CUT = "\n[The rest is omitted. Read it in the file.]"
_MOST_NAMED = 5
_LEAST_CONTEXT = 4_000


@dataclass(slots=True)
class Entry:
    """A task as the file has it. A finished one passes its own predecessors on to its successors."""

    item: Item
    title: str
    words: str
    """What identifies it in later versions of the file."""
    state: State = "open"
    id: str = ""
    after: Sequence[str] = ()


@dataclass
class Reading:
    """What a reader has found. `entries` may be built on demand, and add to `warnings` meanwhile."""

    format: str
    entries: Iterable[Entry] = ()
    warnings: list[str] = field(default_factory=list)
    reason: str = "one per record"


class _Node(NamedTuple):
    entry: Entry
    key: str
    after: list[int]


def plan_error(line: int, problem: str, remedy: str) -> TaskFileError:
    """Return the error for a file that seems to be a plan, but cannot be run as one."""
    return TaskFileError(line, problem, f"{remedy}, or add --as-list to read the file as independent tasks")


def plan_item(line: int, text: str, context: str, path: str) -> Item:
    """Return a task of a plan with the plan's path, and with as much of its text and its context as fits."""
    place = f"This task is from the plan in {path}.\n\n" if path else ""
    if path and len(Item(line, text, place + OMITTED).body) > MAX_TEXT:
        text = text[: MAX_TEXT - _LEAST_CONTEXT - len(place)] + CUT
    room = max(MAX_TEXT - len(Item(line, text, place + OMITTED).body), 0)
    if len(context) > room + len(OMITTED):
        context = context[:room] + OMITTED
    return Item(line, text, (place + context).strip())


def words_of(text: str) -> str:
    """Return a text without the differences that wrapping, encoding and ticking make."""
    return unicodedata.normalize("NFC", "".join(re.sub(r"(?<=[-*+] )\[[ xX~-]\]", "", text).split()))


def named(names: Sequence[str]) -> str:
    """Return the first few names, and the number of the others."""
    rest = len(names) - _MOST_NAMED
    first = ", ".join(shorten(name, 80) for name in names[:_MOST_NAMED])
    return f"{first} and {rest:,} more" if rest > 0 else first


def warning(text: str, names: list[str]) -> list[str]:
    """Return a warning that ends with the names, if there are any."""
    return [f"{text} {named(names)}"] if names else []


def in_sequence(entries: Iterable[Entry]) -> Iterator[Entry]:
    """Make each entry follow the one before."""
    for position, entry in enumerate(entries):
        entry.id = str(position)
        entry.after = [str(position - 1)] if position else []
        yield entry


def assemble(reading: Reading, *, in_order: bool) -> TaskFile:
    """Return the open tasks of a reading. Raises `TaskFileError`."""
    nodes = _link(within_limits(reading.entries))
    order = _sort(nodes)
    waiting = _postpone_successors(nodes, order)
    reading.warnings += warning("left out, because what they wait for is deferred or not a task:", waiting)
    order = [at for at in order if nodes[at].entry.state in ("open", "finished")]
    if in_order:
        for earlier, later in itertools.pairwise(order):
            finished = [at for at in nodes[later].after if nodes[at].entry.state == "finished" and at != earlier]
            nodes[later].after[:] = [*finished, earlier]
    ticked = [node.key for node in nodes if node.entry.state != "open"]
    tasks = _tasks(nodes, order)
    return TaskFile(tasks, ticked, reading.format, tuple(reading.warnings), len(order) - len(tasks), reading.reason)


def within_limits(entries: Iterable[Entry]) -> list[Entry]:
    """Collect entries, and refuse the file at the first one that is past a limit."""
    found = []
    count = 0
    for entry in entries:
        count += entry.state == "open"
        if count > MAX_TASKS:
            raise TaskFileError(0, f"it has more than {MAX_TASKS:,} tasks", "split it into several files")
        if entry.state == "open" and len(entry.item.body) > MAX_TEXT:
            problem = f"starts a task of more than {MAX_TEXT:,} characters, with its context"
            hint = "commit the file if it is a plan, or else put the details in a committed file that the task names"
            raise TaskFileError(entry.item.line, problem, hint)
        found.append(entry)
    return found


def _link(entries: list[Entry]) -> list[_Node]:
    positions: dict[str, int] = {}
    for at, entry in enumerate(entries):
        first = entries[positions.setdefault(entry.id, at)]
        if entry.id and first is not entry and not first.state == entry.state == "finished":
            problem = f"repeats the id {shorten(entry.id, 80)} of line {first.item.line}"
            raise plan_error(entry.item.line, problem, "give each task its own id")
    seen = Counter[str]()
    nodes = []
    for entry in entries:
        if unknown := [name for name in entry.after if name not in positions]:
            problem = f"starts a task that comes after {named(unknown)}, which the file does not have"
            raise plan_error(entry.item.line, problem, "correct that")
        digest = hashlib.sha256(entry.words.encode()).hexdigest()[:24]
        seen[digest] += 1
        nodes.append(_Node(entry, f"{digest}-{seen[digest]}", sorted({positions[name] for name in entry.after})))
    return nodes


def _sort(nodes: list[_Node]) -> list[int]:
    """Return the positions in the order of the file, except that each waits for its predecessors."""
    if all(node.after[-1] < at for at, node in enumerate(nodes) if node.after):
        return [*range(len(nodes))]
    sorter = graphlib.TopologicalSorter({at: node.after for at, node in enumerate(nodes)})
    try:
        sorter.prepare()
    except graphlib.CycleError as error:
        first, *others = (nodes[at].entry for at in reversed(error.args[1]))
        through = f", through {named([entry.id for entry in others[:-1]])}" if len(others) > 1 else ""
        problem = f"starts task {shorten(first.id, 80)}, which comes after itself{through}"
        raise plan_error(first.item.line, problem, "remove a dependency") from None
    order: list[int] = []
    ready: list[int] = []
    while sorter.is_active():
        for at in sorter.get_ready():
            heapq.heappush(ready, at)
        order.append(heapq.heappop(ready))
        sorter.done(order[-1])
    return order


def _postpone_successors(nodes: list[_Node], order: list[int]) -> list[str]:
    """Postpone what waits for a postponed entry, and return a description of each."""
    waiting = []
    for at in order:
        entry, _, after = nodes[at]
        causes = [nodes[other].entry.id for other in after if nodes[other].entry.state == "postponed"]
        if causes and entry.state == "open":
            entry.state = "postponed"
            waiting.append(f"{entry.id} (after {causes[0]})")
    return waiting


def _tasks(nodes: list[_Node], order: list[int]) -> list[NewTask]:
    tasks: list[NewTask] = []
    nearest: dict[int, int] = {}  # the open tasks at or behind an entry, as bits, since there may be many entries
    for at in order:
        entry, key, after = nodes[at]
        bits = 0
        for other in after:
            bits |= nearest.get(other, 0)
        if entry.state == "finished":
            nearest[at] = bits
            continue
        nearest[at] = 1 << len(tasks)
        keys = [task.key for n, task in enumerate(tasks[: bits.bit_length()]) if bits >> n & 1]
        keys += [nodes[other].key for other in after if nodes[other].entry.state == "finished"]
        if len(keys) > MAX_TASKS:
            problem = f"starts a task that comes after more than {MAX_TASKS:,} others"
            raise plan_error(entry.item.line, problem, "remove the finished ones")
        tasks.append(NewTask(entry.title, entry.item.body, key, keys))
    return tasks
