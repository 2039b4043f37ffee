"""What an operator can do to a run's tasks. Each change is one transaction, which the runner then notices.

Functions block, and raise `FleetTrioError` or `OSError`.
"""

import contextlib
import secrets
from collections.abc import Iterable, Iterator

from fleettrio._util.answers import shorten
from fleettrio.errors import USAGE
from fleettrio.runs.host.consequences import changing_tasks
from fleettrio.runs.host.losses import describe_losses, standing_of
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.verdicts import describe_undecided_gaps
from fleettrio.runs.model import follow_ups
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.judge import Judgement
from fleettrio.runs.model.records import SUCCEEDED, UNFINISHED, UNSTARTED, Run, RunError, Task
from fleettrio.runs.model.states import all_admissions
from fleettrio.schema.runs import MAX_TASKS, MAX_TEXT, ChangeTask, Combined
from fleettrio.states import ERASED_TEXT

NEW_RUN = "add --new to start another run"
_FOLLOW_UP = "follow-up:"


def change(store: RunStore, request: ChangeTask) -> str:
    """Change all of the tasks, or none. Say what has changed."""
    numbers = [request.n, *request.others]
    with store.transaction(commits=not request.dry_run):
        if request.action == "accept" and not request.n:
            return accept(store, [])
        tasks = [store.task(n, MAX_TASKS) for n in numbers]
        if request.action == "accept":
            return accept(store, numbers)
        if request.action == "drop":
            before = standing_of(store)
            drop(store, *numbers)
            return describe_losses(numbers, before, standing_of(store))
        for task in tasks:  # continuing its blocker would hide that
            _require_unblocked(task.n, task)
        return follow_up(store, request.n, request.text, request.key, request.others)


def accept(store: RunStore, numbers: list[int]) -> str:
    """Close the decisions of these tasks, by default of all. Return a line for each."""
    lines = []
    with store.editing_run() as run:
        judgement = store.judgement()
        for task in map(store.task, numbers or sorted(judgement.open)):
            if task.n not in judgement.open or task.state in UNFINISHED:
                continue

            keys = [matter.key for matter in judgement.open[task.n]]
            task.accepted += keys
            for hold in judgement.case.evidence.needed_edits:
                task.accepted_edits += hold.edits if f"tests:{hold.key}" in keys else ()
            store.put(task)

            run.fetched_at = 0
            rest = "; the next run will not do the rest of it" if judgement.has_rest(task.n) else ""
            lines.append(f"task {task.n} is accepted{rest}")

    if not run.is_over:
        lines.append("the run has not finished; if it finds a further decision, that needs another --accept")
    return "\n".join(lines)


def follow_up(store: RunStore, first: int, text: str, key: str, others: Iterable[int] = ()) -> str:
    """Queue each finished task again or, if others have built on it, a new task after those. Say which."""
    key = key or secrets.token_hex(8)
    keys = {n: key if n == first else f"{key}-{n}" for n in (first, *others)}
    with store.transaction():
        judgement = store.judgement()
        graph = judgement.case.graph
        by_key = {node.key: node.n for node in graph}
        numbers = {n: by_key.get(_FOLLOW_UP + keys[n], n) for n in keys}
        if new := [n for n in keys if numbers[n] == n and keys[n] not in store.task(n).follow_ups]:
            with _changing(store):
                for n in new:
                    numbers[n] = _queue_follow_up(store, judgement, store.task(n), text, keys[n])
            for n in new:
                _require_unblocked(n, store.task(numbers[n]))
    later = "the follow-up of task {} is the new task {}, which starts from all the combined work"
    return "\n".join(f"task {n} continues" if number == n else later.format(n, number) for n, number in numbers.items())


def _require_unblocked(n: int, task: Task) -> None:
    if blockers := task.blocked_by:
        hint = f"continue that first, with `fleettrio review {blockers[0]} --again TEXT`"
        raise RunError("blocked", f"task {n} cannot continue, because task {blockers[0]} blocks it", hint)


def _queue_follow_up(store: RunStore, judgement: Judgement, task: Task, text: str, key: str) -> int:
    if task.state in UNFINISHED:
        raise RunError("unfinished", f"task {task.n} has not finished", "wait for it with `fleettrio review --wait`")
    if not text.strip() or sum(map(len, (text, *task.follow_ups.values()))) > MAX_TEXT:
        problem = f"a follow-up needs a text, and those of a task can have {MAX_TEXT} characters in all"
        raise RunError("usage", problem, "say briefly what to change", USAGE)
    store.forget_verdicts()
    graph = judgement.case.graph
    told = _what_is_open(store, judgement, task.n)
    if _is_built_on(judgement, task):
        task = _later_task(store, judgement, task, key)
    else:
        if task.combined in follow_ups.LEFT_OUT and task.forms:  # it continues from its last settlement
            task.left = all_admissions(task.left, task.forms[-1].left)
        follow_ups.resume(task)
        task.settled_for = []
        graph.note_state(task)  # for the next follow-up of the same change

    task.earlier_problem = "\n\n".join(filter(None, (task.earlier_problem, told)))
    task.follow_ups[key] = text
    store.put(task)
    return task.n


def _is_built_on(judgement: Judgement, task: Task) -> bool:
    """Return whether a task's own commit lacks something that its follow-up must start from."""
    run, graph, _, _ = judgement.case
    if task.combined in follow_ups.LEFT_OUT:  # its own follow-up brings it in
        return False
    if graph.builders(task.n):
        return True
    if task.state not in SUCCEEDED or task.dropped_by:
        return False
    return task.is_settled or task.patches[-1].onto != run.head or any(patch.fate for patch in task.patches)


def _what_is_open(store: RunStore, judgement: Judgement, n: int) -> str:
    """Tell a follow-up what the combined work shows about its task."""
    _, graph, evidence, _ = judgement.case
    keys = {matter.key for matter in judgement.open.get(n, ())}
    told = [describe_undecided_gaps(store, judgement, graph.family(n)[0])]
    holds = (hold for hold in evidence.wrong_lines if f"lines:{hold.key}" in keys)
    told += (f"Its commit has undone other changes in this way:\n{hold.lines}" for hold in holds)
    return "\n\n".join(filter(None, told))


def _later_task(store: RunStore, judgement: Judgement, step: Task, key: str) -> Task:
    """Return a task that starts from all the combined work. The later steps that have no work yet wait for it."""
    _, graph, evidence, _ = judgement.case
    number = next_number(store, 1)
    for node in graph.descendants(step.n):
        has_work = node.has_passed_work or node.state in ("working", "checking") or graph.builders(node.n)
        if not (has_work or node.is_own or node.continues):
            with store.editing(node.n) as later:
                later.after.append(number)

    successors = [node for node in graph.builders(step.n) if not node.is_own]
    combinable = [node for node in successors if node.combined not in follow_ups.LEFT_OUT]
    if step.is_left_failing:  # which is of use only together with one of them
        combinable = combinable or successors

    family = graph.family(step.n)
    matters = [matter for n in family for matter in judgement.open.get(n, ())]
    unfinished = {matter.n for matter in matters if matter.kind == "unfinished"}
    admissions = [text for n in sorted(unfinished) for text in (graph[n].left, evidence.admissions.get(n, ""))]
    return Task(
        n=number,
        key=_FOLLOW_UP + key,
        title=shorten(f"Follow-up to task {step.n}: {step.title}", 200),
        text=step.text,
        after=graph.furthest([step.n, *(node.n for node in combinable)]),
        continues=step.n,
        answers_for=[matter.key for matter in matters if matter.kind in ("unfinished", "undone")],
        earlier_answer=step.answer or "",
        left=all_admissions(*admissions),
    )


def next_number(store: RunStore, count: int) -> int:
    """Return the first number for `count` new tasks."""
    if (used := sum(n <= MAX_TASKS for n in store.numbers())) + count > MAX_TASKS:
        raise RunError("too-many", f"a run can have {MAX_TASKS} tasks, including the dropped ones", NEW_RUN, USAGE)
    return used + 1


def drop(store: RunStore, *numbers: int) -> None:
    """Drop the tasks and all that builds on them."""
    with store.transaction():
        if new := [n for n in numbers if store.task(n).dropped_by != "review"]:
            with _changing(store) as run:
                for task in map(store.task, _spare_follow_ups(store, new)):
                    if task.n <= MAX_TASKS and any(patch.fate == "merged" for patch in task.patches):
                        raise merged_error(task.n)
                    task.dropped_by = "review"
                    leave_out(store, run, task)


def merged_error(n: int) -> RunError:
    hint = "remove it with `git revert`, and then give `fleettrio review --update`"
    return RunError("merged", f"task {n} cannot be dropped, because your branch has it already", hint)


def _spare_follow_ups(store: RunStore, numbers: list[int]) -> list[int]:
    """Return tasks and all that cannot do without them. What only came after one of them now comes after the rest."""
    graph = store.graph()
    gone = dict.fromkeys(numbers)
    for node in graph.descendants(*numbers):
        if not gone.keys().isdisjoint(_needs(graph, node)):
            gone[node.n] = None
        elif not gone.keys().isdisjoint(node.after):
            others = [each.n for each in graph.ancestors(node.n) if not (each.dropped_by or each.n in gone)]
            with store.editing(node.n) as task:
                task.after = graph.furthest(others)
    return [*gone]


def _needs(graph: Graph, node: Node) -> list[int]:
    """A follow-up needs only its step, and no step needs a follow-up. A repair needs all that it has completed."""
    if node.continues:
        return [node.continues]
    if node.repairs:
        return node.after
    return [graph.family(n)[0] for n in node.after]


def stop(store: RunStore) -> int:
    """Cancel the unfinished tasks, and return their number."""
    with changing_tasks(store) as run:
        run.is_abandoned = run.state in ("starting", "refused")
        run.is_stopped = True
        numbers = store.numbers(*UNFINISHED, "verified")
        for n in numbers:
            with store.editing(n) as task:
                cancel(task)
    return sum(n <= MAX_TASKS for n in numbers)


def erase(store: RunStore, n: int) -> None:
    """Remove a task's texts, without which it cannot continue."""
    with changing_tasks(store) as run:
        run.combined_output = run.combined_output and ERASED_TEXT
        store.forget_verdicts()  # their output may quote it
        evidence = store.evidence()
        for hold in (*evidence.needed_edits, *evidence.wrong_lines):
            hold.lines = "" if hold.n == n else hold.lines
        if n in evidence.admissions:
            evidence.admissions[n] = ERASED_TEXT
        store.put_evidence(evidence)

        step = store.graph().family(n)[0]  # its verifiers and repairs get its follow-ups too
        quoting = (each for each in store.own_tasks() if step in each.verifies or n in each.settles)
        for task in (store.task(n), *quoting):
            run.left_before.pop(task.key, None)
            task.is_erased = True
            cancel(task)
            store.put(task)


def is_being_cancelled(task: Task) -> bool:
    return task.is_cancelled and task.state in UNFINISHED


def cancel(task: Task) -> None:
    task.is_cancelled = task.state in UNFINISHED
    if task.state in UNSTARTED or (task.state == "verified" and task.repairs):
        task.state = "cancelled"
        task.blocked_by = []


def leave_out(store: RunStore, run: Run, task: Task) -> None:
    cancel(task)
    task.combined = "dropped"
    store.put(task)
    if task.patches:  # the combined branch may have it
        run.combined = Combined()


@contextlib.contextmanager
def _changing(store: RunStore) -> Iterator[Run]:
    with changing_tasks(store) as run:
        yield run
        reopen(store, run)


def reopen(store: RunStore, run: Run) -> None:
    """Have the runner combine the tasks again. A task whose settlement succeeded may need another after the edit."""
    for node in store.graph():
        if node.settlements or (node.settled_for and node.combined not in follow_ups.LEFT_OUT):
            with store.editing(node.n) as task:
                task.settlements = 0
                task.settled_for = task.settled_for if task.combined in follow_ups.LEFT_OUT else []
    run.is_stopped = False
    run.revision += 1
    run.fetched_at = 0
    if run.state == "finished":
        run.enter("running")
