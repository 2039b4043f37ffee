"""Decide with which files an attempt starts, and what its model must know about the other tasks.

| The task | Starts from |
|---|---|
| Is taken over | The failing work |
| Has a follow-up, and its own commit is up to date | That commit |
| Is a repair, a follow-up with its own number, or a follow-up of work that is left out | A replay of all tasks |
| Is any other | A replay of its predecessors |

Each conflict in a replay that the task depends on is settled first, in a turn of its own.
"""

import itertools
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from fleettrio._util.answers import shorten
from fleettrio._util.usertext import escaped
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.views import bounded
from fleettrio.runs.model.answers import last_answer
from fleettrio.runs.model.follow_ups import LEFT_OUT
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.patches import Span, spans_of
from fleettrio.runs.model.prompts import Briefing, Predecessor, first_prompt, settlement_prompt
from fleettrio.runs.model.records import SUCCEEDED, Footing, Run, Settling, Task
from fleettrio.runs.model.verification import Verdicts
from fleettrio.runs.runner.gap_tests import tests_of_gaps, with_failing_tests
from fleettrio.runs.runner.series import Replayer
from fleettrio.runs.runner.settling import next_subject, set_locks_aside, subject_of

_MAX_PREDECESSORS = 60
_MAX_COMMITS = 40


class Start(NamedTuple):
    """The commits and the briefing with which a turn starts."""

    commit: str
    footing: Footing
    briefing: Briefing = Briefing()
    merge: str = ""
    """The commit whose merge into `commit` is left in progress."""
    settling: Settling | None = None
    """What the agent must settle before it can start on the task itself."""
    is_unproven: bool = False
    """True if a step of a plan cannot rely on its start to pass."""


def find_start(store: RunStore, repository: Repository, task: Task, mask: Callable[[str], str]) -> Start | None:
    """Return None if the task is a settlement, and nothing is left to settle."""
    with store.transaction(writes=False):
        run, graph = store.run(), store.graph()
    replayer = Replayer(store, repository, mask, run, graph, takes_stale_locks=True)

    if task.is_verifying:  # without the history, whose messages have the authors' answers
        commit = repository.objects.commit(
            f"{task.verified_commit}^{{tree}}", [task.footing.onto], "The work to verify"
        )
        return Start(commit, task.footing)

    while True:
        found = next_subject(replayer, task) if task.settles else _start_of_task(replayer, task)
        if not isinstance(found, Settling):
            return found
        if not set_locks_aside(replayer, found):
            return _start_of_settlement(replayer, task, found)


def apply_start(store: RunStore, start: Start, merge: tuple[str, list[str]] | None, task: Task, run: Run) -> str:
    """Record a start in its task, and return the prompt. `merge` has the files with their markers, if any."""
    given, conflicts = merge or ("", [])
    attempt = task.attempt
    if settling := start.settling:
        settling.given = given
        settling.conflicts = conflicts
        attempt.settling = settling
        if task.settles and settling.n not in task.settles:
            task.settles.append(settling.n)
        return settlement_prompt(task, store.task(settling.n), settling, run, start.briefing)

    task.footing = start.footing
    task.footing.unresolved = given or task.footing.unresolved
    task.resolved = bounded(sorted({*task.resolved, *conflicts}))
    attempt.is_unproven = start.is_unproven
    attempt.may_leave_failing = start.briefing.has_successors and not task.fallback
    return first_prompt(task, run, start.briefing._replace(conflicts=conflicts if merge else None))


def _start_of_settlement(replayer: Replayer, task: Task, settling: Settling) -> Start:
    run, graph = replayer.run, replayer.graph
    git = replayer.repository.objects.git
    log = git("log", f"-{_MAX_COMMITS}", "--format=%s", run.head, f"^{run.base}", "--") if run.heads else ""
    briefing = Briefing(
        titles={n: graph[n].title for n in settling.before},
        merged=settling.before,
        commits="\n".join(f"- {shorten(escaped(subject), 200)}" for subject in log.split("\n") if subject),
    )
    return Start(settling.origin, task.footing, briefing, settling.taken.end, settling)


def _start_of_task(replayer: Replayer, task: Task) -> Start | Settling:
    briefing = _briefing(replayer.store, replayer.graph, task)
    if task.own_start is not None:  # another agent takes over, on the same footing
        found: Start | Settling = Start(task.start, task.footing, briefing)
    elif task.start and _can_continue(replayer, task):
        found = Start(_with_gap_tests(replayer, task, task.start), _continued_footing(task), briefing)
    else:
        found = _start_on_others(replayer, task, briefing)

    if isinstance(found, Settling):
        return found
    return found._replace(is_unproven=briefing.is_step and not _is_proven(replayer, found.footing.origin))


def _continued_footing(task: Task) -> Footing:
    kept = max(at for at, patch in enumerate(task.patches, 1) if patch.end == task.start)
    return Footing(origin=task.origin, start=task.start, kept=kept, onto=task.patches[-1].onto, basis=task.basis)


def _start_on_others(replayer: Replayer, task: Task, briefing: Briefing) -> Start | Settling:
    """Start from a replay of other tasks, with any changes that the task brings along."""
    is_late = _is_late(task, is_step=briefing.is_step)
    floor = _floor(replayer, task, is_late=is_late)
    if isinstance(floor, Settling):
        return floor

    commit, others = floor
    briefing = briefing._replace(merged=others)
    footing = Footing(origin=commit, start=commit, kept=_kept_patches(task), onto=replayer.run.head, is_late=is_late)
    footing.basis = replayer.graph.basis(task.n)

    repository = replayer.repository
    if carried := _carried(replayer, task):
        tree, conflicts = repository.replayed(commit, carried.start, carried.end)
        if conflicts:
            footing.origin = footing.start = repository.grafted(commit, carried.start)
            footing.carried = carried
            return Start(footing.origin, footing, briefing, carried.end)
        commit = repository.objects.commit(tree, [commit], "The verifier's tests" if task.repairs else "Earlier work")
    return Start(_with_gap_tests(replayer, task, commit), footing, briefing)


def _is_proven(replayer: Replayer, commit: str) -> bool:
    """Return whether a commit is known to pass the check."""
    run = replayer.run
    if commit == run.base:
        return run.options.base_check
    if commit == run.combined.commit:
        return run.combined.check == "passed"
    return any(node.commit == commit and node.state in SUCCEEDED for node in replayer.graph)


def _can_continue(replayer: Replayer, task: Task) -> bool:
    """Return whether a task's own commit is still a true picture of its place in the series."""
    if task.needs_merge or all(patch.end != task.start for patch in task.patches):
        return False
    if task.fallback:
        return True
    return task.patches[-1].onto == replayer.run.head and task.basis == replayer.graph.basis(task.n)


def _is_late(task: Task, *, is_step: bool) -> bool:
    """Return whether a task starts from all the combined work."""
    if task.repairs or task.continues or task.needs_merge:
        return True
    return bool(task.follow_ups) and not is_step


def _carried(replayer: Replayer, task: Task) -> Span | None:
    """Return the changes that a task brings along to a new start: its own earlier work, or the verifier's tests."""
    if task.repairs:
        tests = tests_of_gaps(replayer.repository.objects, task, task.repairs)
        return Span(task.verified_commit, tests)

    spans = spans_of(task.patches) if task.start else []
    if not spans:
        return None
    form = replayer.forms_of(replayer.graph[task.n], spans[-1])[0]
    return form.span if form else spans[-1]


def _kept_patches(task: Task) -> int:
    """Return how many patches stay before a new one that does not continue from them."""
    if not task.commit:  # they cancel out, but the user may have merged the first of them
        return len(task.patches)

    spans = spans_of(task.patches)
    if not spans:
        return len(task.patches)
    return next(at for at, patch in enumerate(task.patches) if not patch.fate and patch.start == spans[-1].start)


def _floor(replayer: Replayer, task: Task, *, is_late: bool) -> tuple[str, list[int]] | Settling:
    """Return the work that a task starts from, with the other tasks that it has, or what must be settled first."""
    graph = replayer.graph
    kept = task.patches[: _kept_patches(task)]
    if not (is_late or kept) and (commit := _sole_source(replayer, task)):
        return commit, []

    nodes = graph.ancestors(task.n)
    required = {node.n for node in nodes if node.has_passed_work or node.is_left_failing} | {task.n}
    if is_late:
        nodes = [node for node in graph if node.n != task.n and not graph.builds_on(node.n, task.n)]
    left_out = {node.n for node in nodes if node.combined in LEFT_OUT} - required
    earlier_self = msgspec.structs.replace(graph[task.n], patches=kept)

    series = replayer.replay([*nodes, earlier_self], left_out, required)
    conflict = next((each for n, each in series.conflicts.items() if n in required), None)
    others = [link.node.n for link in series.links if link.node.n not in required]
    return subject_of(replayer, series, conflict) or (series.tip, others)


def _sole_source(replayer: Replayer, task: Task) -> str:
    """Return the commit of a predecessor that has all on which a task builds, so that a chain needs no replay."""
    graph = replayer.graph
    sources = graph.furthest(graph.sources(task.n))
    if len(sources) != 1:
        return ""

    source: Node = graph[sources[0]]
    is_current = source.patches[-1].onto == replayer.run.head and source.basis == graph.basis(source.n)
    return source.commit if is_current else ""


def _with_gap_tests(replayer: Replayer, task: Task, commit: str) -> str:
    """Give a follow-up the tests of its step's open gaps."""
    if not task.follow_ups:
        return commit

    store, graph = replayer.store, replayer.graph
    step = graph[graph.family(task.n)[0]]
    for node in Verdicts(replayer.run, graph, store.evidence()).open_gaps(step.n):
        if f"gap:{node.n}" not in step.accepted:
            commit = with_failing_tests(replayer.repository.objects, store.task(node.n), step.n, commit)
    return commit


def _briefing(store: RunStore, graph: Graph, task: Task) -> Briefing:
    if task.repairs:
        return Briefing()

    has_successors = any(not node.is_own for node in graph.descendants(task.n))
    listed = (node for node in graph if not node.dropped_by or graph.builds_on(task.n, node.n))
    return Briefing(
        titles={node.n: node.title for node in listed},
        predecessors=_predecessors(store, graph, task),
        is_step=bool(task.after) or has_successors,
        has_successors=has_successors,
    )


def _predecessors(store: RunStore, graph: Graph, task: Task) -> list[Predecessor]:
    direct = graph.furthest(task.after)
    numbers = [*direct]
    for n in itertools.islice(numbers, _MAX_PREDECESSORS):
        numbers += [each for each in graph.furthest(graph[n].after) if each not in numbers]
    return [
        Predecessor(each.n, last_answer(each), each.output if each.is_left_failing and each.n in direct else None)
        for each in map(store.task, numbers[:_MAX_PREDECESSORS])
    ]
