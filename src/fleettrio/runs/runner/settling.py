"""Have an agent fit a task's patch to the work before it, if it conflicts or breaks the check.

The result is another form of the patch, so the task itself never changes. One conversation settles all conflicts, in
the order of the series, and they share the check of its tip.
"""

from fleettrio._util.usertext import escaped
from fleettrio.runs.audit.names import LOCK
from fleettrio.runs.audit.trees import with_files
from fleettrio.runs.git.comparison import changed_files
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.views import bounded, is_cut
from fleettrio.runs.model import states
from fleettrio.runs.model.graph import Node
from fleettrio.runs.model.patches import Form, Span
from fleettrio.runs.model.records import UNFINISHED, Run, Settling, Task
from fleettrio.runs.runner.series import Conflict, Piece, Replayer, Series
from fleettrio.runs.wording.status import task_list

_MAX_SETTLEMENTS = 4
"""Of one task between two commands. The settlement of an earlier task can make it need another."""
_MAX_TURNS = 25
"""Of one conversation, whose context must not overflow."""


def may_settle(run: Run, node: Node, reason: str) -> bool:
    """Return whether a task gets a settlement if it is left out for this reason."""
    if not run.extra.settle or run.is_stopped:
        return False
    if node.is_erased or node.state in UNFINISHED:
        return False
    return reason not in node.settled_for and node.settlements < _MAX_SETTLEMENTS


def queue_settlement(store: RunStore, reason: str, numbers: list[int], without: list[int]) -> None:
    n = store.next_own_number()
    title = f"Settle {task_list(numbers)}"
    store.put(
        Task(n=n, key=f"settlement:{n}", title=title, text="", settles=numbers, settles_for=reason, without=without)
    )


def next_subject(replayer: Replayer, job: Task) -> Settling | None:
    """Return what the agent of a settlement must do next, or None if it has finished."""
    if len(job.attempt.settled) >= _MAX_TURNS:
        return None

    series = replayer.replay(replayer.graph, job.without)
    if job.settles_for == "breaks-check":
        return _refit(replayer, series, job.settles[0], "breaks-check")

    conflicts = (each for each in series.conflicts.values() if may_settle(replayer.run, each.node, "conflict"))
    return subject_of(replayer, series, next(conflicts, None))


def subject_of(replayer: Replayer, series: Series, conflict: Conflict | None) -> Settling | None:
    """Return the turn for a conflict or, once none is left, the one for the lock files of all of them."""
    if conflict:
        settling = _settling(replayer, conflict.node.n, conflict.piece, conflict.before, "conflict")
        settling.conflicts = conflict.files
        return settling

    if not (incomplete := series.incomplete_forms):
        return None

    # The last task that changes those files regenerates them, so that the later ones can be checked by themselves.
    locks = {path for form in incomplete for path in form.stale_locks}
    links = (link for link in reversed(series.links) if link.pieces)
    last = next(
        link for link in links if locks.intersection(link.node.files) or any(form in incomplete for form in link.forms)
    )
    turn = _refit(replayer, series, last.node.n, "locks")
    assert turn is not None
    turn.stale_locks = sorted(locks)
    turn.regenerates += (turn.of, *(form.of for form in incomplete))
    return turn


def set_locks_aside(replayer: Replayer, settling: Settling) -> bool:
    """Store a form without the changes to the lock files that conflict, and return whether there are any."""
    locks = [escaped(path) for path in settling.conflicts if LOCK.search(path)]
    taken = settling.taken
    end = with_files(replayer.repository.objects, taken.end, taken.start, locks)
    if end == taken.end:
        return False

    with replayer.store.editing(settling.n) as task:
        earlier = next((form for form in task.forms if form.span == taken), None)
        form = Form(of=settling.of, span=Span(taken.start, end), onto=settling.onto)
        form.stale_locks = sorted({*settling.stale_locks, *locks})
        form.against = earlier.against if earlier else []
        form.left = earlier.left if earlier else ""
        form.lost = earlier.lost if earlier else []
        task.forms.append(form)
        replayer.graph.note_state(task)
    return True


def store_form(store: RunStore, repository: Repository, settling: Settling, commit: str) -> None:
    """Give the settled task the form that ends in `commit`. Call it in the transaction that ends the turn."""
    graph = store.graph()
    against = settling.before
    if settling.reason == "conflict":  # a drop of a task with other files then costs no settlement
        files = set(changed_files(repository.objects.git, settling.origin, commit))
        against = [n for n in against if is_cut(graph[n].files) or not files.isdisjoint(graph[n].files)]

    with store.editing(settling.n) as task:
        earlier = next((form for form in task.forms if form.span == settling.taken), None)
        form = Form(of=settling.of, span=Span(settling.origin, commit), onto=settling.onto)
        form.against = sorted({*against, *(earlier.against if earlier else ())})
        form.left = states.all_admissions(
            earlier.left if earlier else "", settling.left, _untouched(repository, settling, commit)
        )
        form.stale_locks = settling.stale_locks
        form.regenerates = settling.regenerates
        form.lost = [*dict.fromkeys((*(earlier.lost if earlier else ()), *settling.lost))]
        states.record_needs_person(task, settling.answer)
        task.forms.append(form)
        task.settlements += 1
        task.settlement = settling.answer
        task.resolved = bounded(sorted({*task.resolved, *settling.conflicts}))
        task.resolution = Span(settling.given, commit)


def _untouched(repository: Repository, settling: Settling, commit: str) -> str:
    """Name the lock files that an agent was to regenerate, and has not changed."""
    if settling.reason != "locks":
        return ""
    changed = changed_files(repository.objects.git, settling.given, commit)
    return "\n".join(f"regenerating {path}" for path in settling.stale_locks if path not in changed)


def _refit(replayer: Replayer, series: Series, n: int, reason: str) -> Settling | None:
    """Return a turn about a task that merges cleanly, unless the results have changed since that was found."""
    before: list[int] = []
    for link in series.links:
        if link.node.n == n and link.pieces:
            return _settling(replayer, n, link.pieces[-1], before, reason)
        before.append(link.node.n)
    return None


def _settling(replayer: Replayer, n: int, piece: Piece, before: list[int], reason: str) -> Settling:
    return Settling(
        n=n,
        reason=reason,
        of=piece.of,
        taken=piece.taken,
        origin=replayer.repository.grafted(piece.parent, piece.taken.start),
        onto=replayer.run.head,
        before=before,
        stale_locks=piece.form.stale_locks if piece.form else [],
        regenerates=[*piece.form.regenerates] if piece.form else [],
        known_left=replayer.graph[n].left,
    )
