"""Decide with which commits an attempt starts, and what its model must know about the other tasks."""

import itertools
from collections.abc import Sequence
from typing import NamedTuple

from fleettrio.runs.git.checkout import Checkout
from fleettrio.runs.git.comparison import changed_files
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.views import bounded
from fleettrio.runs.model.answers import last_answer
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.prompts import Briefing, Predecessor
from fleettrio.runs.model.records import SUCCEEDED, Earlier, Result, Task
from fleettrio.runs.runner.combined_history import Chain
from fleettrio.runs.runner.combining import parts_of
from fleettrio.runs.runner.evidence import with_failing_tests

_MAX_PREDECESSORS = 60


class Start(NamedTuple):
    """The commits and the briefing with which an attempt starts."""

    commit: str
    merges: list[str]
    """The commits whose merge into `commit` is left in progress."""
    floor: str
    """The merge of other tasks' work on which it builds, or the base."""
    contains: dict[int, str]
    is_unproven: bool
    """True if a step of a plan cannot rely on `floor` to pass."""
    briefing: Briefing

    def merge_in(self, checkout: Checkout) -> tuple[str, Briefing]:
        """Return the commit of the merge as the agent finds it, if there is one, and the complete briefing."""
        commit, conflicts = checkout.merge_in_progress() if self.merges else ("", None)
        return commit, self.briefing._replace(conflicts=conflicts)

    def apply(self, task: Task, base: str, unresolved: str, conflicts: Sequence[str]) -> None:
        """Record it, with the results of `merge_in`, once the agent's files are ready."""
        if not task.start:
            if task.contains:  # the record of what that commit contains is about to be replaced
                task.keep("replaced", task.commit)
                task.commit = ""
            task.is_settled = False
            task.resolved = []
            task.earlier = [Earlier()] if self.briefing.merged else []  # it starts again if one of those is dropped
        if self.merges or not task.start:
            task.merge = self.floor if self.floor != base else ""
            task.unresolved = unresolved
            task.is_join = bool(self.merges and (task.sent or not (task.start or task.repairs)))
        task.resolved = bounded(sorted({*task.resolved, *conflicts}))
        task.contains = self.contains
        task.needs_merge = ""
        task.attempt.is_unproven = self.is_unproven
        task.attempt.may_leave_failing = self.briefing.has_successors and not task.is_settling


def find_start(store: RunStore, repository: Repository, task: Task) -> Start:
    if task.verifies and not task.is_settling:
        return _start_of_verification(repository, task, store.run().base)
    with store.transaction(writes=False):
        run = store.run()
        graph = store.graph()
        sources = {n: _handed_on(store.task(n), graph, task.n) for n in graph.sources(task.n)}
        predecessors = [] if task.is_settling else _predecessors(store, graph, task)
    has_successors = bool(graph.descendants(task.n))
    is_step = bool(task.after) or has_successors
    chain = _merge_in_order(repository, run.base, _others(repository, run.base, graph, task, is_step=is_step))
    floor, merges = _floor_and_merges(repository, run.base, task, sources, chain)
    proven = {result.commit for result in sources.values() if result.state in SUCCEEDED}
    if run.options.base_check:
        proven.add(run.base)
    briefing = Briefing(
        titles={node.n: node.title for node in graph if not node.dropped_by or graph.builds_on(task.n, node.n)},
        predecessors=predecessors,
        merged=[part.n for part, _ in chain],
        is_step=is_step,
        has_successors=has_successors,
    )
    is_unproven = is_step and floor not in proven
    commit = task.start or floor
    if task.gets_tests_of and not task.is_settling:
        commit = with_failing_tests(repository.objects, store.task(task.gets_tests_of), graph.family(task.n)[0], commit)
    return Start(commit, merges, floor, _contained(task, sources, chain), is_unproven, briefing)


def _contained(task: Task, sources: dict[int, Result], chain: Chain) -> dict[int, str]:
    """Return the commit of each other task whose work the attempt gets."""
    contains = dict(task.contains) if task.start else {}
    for n, result in sources.items():
        contains |= {**result.contains, n: result.commit}
    for part, _ in chain:
        contains |= {**part.contains, part.n: part.commit}
    contains.pop(task.n, None)
    return contains


def _floor_and_merges(
    repository: Repository, base: str, task: Task, sources: dict[int, Result], chain: Chain
) -> tuple[str, list[str]]:
    """Merge the work on which a task builds. Return that merge, and the commits that its agent must merge."""
    tips = [commit for _, commit in chain[-1:]]
    if task.start and task.merge:
        tips.append(task.merge)
    tips += (result.commit for result in sources.values())
    git = repository.objects.git
    if task.start and all(git.contains(task.start, tip) for tip in tips):
        return task.merge or base, []
    floor, *merges = _joined(repository, tips or [base], f"Merge the work on which task {task.n} builds")
    return floor, [each for each in (floor, *merges) if not git.contains(task.start, each)] if task.start else merges


def _start_of_verification(repository: Repository, task: Task, base: str) -> Start:
    """A verifier gets the combined work without its history, whose messages have the authors' answers."""
    floor = task.merge or base
    if task.repairs:
        tips = _joined(repository, [floor, task.tests_commit], "Merge the verifier's failing tests")
    else:
        tips = [repository.objects.commit(f"{floor}^{{tree}}", [base], "The work to verify")]
    return Start(tips[0], tips[1:], floor, task.contains, is_unproven=False, briefing=Briefing())


def _handed_on(task: Task, graph: Graph, successor: int) -> Result:
    """Return the newest result without the work of unrelated tasks, so that those can still be dropped."""
    results: list[Result] = [each for each in task.earlier if each.follow_up_count == len(task.follow_ups)]
    results.append(task)
    related = (each for each in reversed(results) if all(graph.builds_on(successor, n) for n in each.contains))
    return next(related, results[0])


def _predecessors(store: RunStore, graph: Graph, task: Task) -> list[Predecessor]:
    direct = graph.furthest(task.after)
    numbers = [*direct]
    for n in itertools.islice(numbers, _MAX_PREDECESSORS):
        numbers += [each for each in graph.furthest(graph[n].after) if each not in numbers]
    return [
        Predecessor(each.n, last_answer(each), each.output if each.is_left_failing and each.n in direct else None)
        for each in map(store.task, numbers[:_MAX_PREDECESSORS])
    ]


def _others(repository: Repository, base: str, graph: Graph, task: Task, *, is_step: bool) -> list[Node]:
    """Return the combined work that a follow-up or a settlement needs."""
    if not task.start:
        parts = parts_of(graph) if task.follow_ups else []
        parts = [part for part in parts if not is_step or graph.family(task.n)[0] in part.repairs]
        return [part for part in parts if part.combined in ("yes", None) and not part.sent]
    combined = (node for node in graph if node.combined == "yes" and node.state in SUCCEEDED)  # some may contain it
    parts = [node for node in combined if task.needs_merge and not graph.has_unwanted_work(node.contains)]
    if task.sent:
        return sorted(parts, key=lambda part: bool(part.sent))
    parts = [part for part in parts if not part.sent]
    if task.needs_merge != "conflict":
        return parts
    # Only those that change the same files, so that dropping another does not affect it.
    git = repository.objects.git
    own = set(changed_files(git, base, task.commit))
    return [part for part in parts if own.intersection(changed_files(git, base, part.commit))] or parts


def _merge_in_order(repository: Repository, tip: str, parts: list[Node]) -> Chain:
    chain = []
    for part in parts:
        if merged := repository.merge(tip, part.commit, f"Merge task {part.n}: {part.title}"):
            tip = merged
            chain.append((part, tip))
    return chain


def _joined(repository: Repository, tips: list[str], message: str) -> list[str]:
    """Return the merge of as many commits as merge cleanly, and then the others."""
    independent = repository.objects.git("merge-base", "--independent", *tips).split() if tips[1:] else tips
    joined, *others = dict.fromkeys(tip for tip in tips if tip in independent)
    conflicting = []
    for tip in others:
        if merged := repository.merge(joined, tip, message):
            joined = merged
        else:
            conflicting.append(tip)
    return [joined, *conflicting]
