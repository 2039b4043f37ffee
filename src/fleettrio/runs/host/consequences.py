"""Derive what a change to some tasks means for the others. Every end of an attempt and every edit passes here."""

import contextlib
from collections.abc import Iterator

import msgspec

from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.verdicts import end_verifying
from fleettrio.runs.model import follow_ups
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.records import UNFINISHED, Run, Task


@contextlib.contextmanager
def changing_tasks(store: RunStore) -> Iterator[Run]:
    """Edit a run and its tasks. The same transaction concludes what has ended, and blocks or frees tasks."""
    with store.editing_run() as run:
        yield run

        graph = store.graph()
        ended = [node for node in graph if node.state not in (*UNFINISHED, "blocked") and _awaits_conclusion(node)]
        for node in ended:
            with store.editing(node.n) as task:
                _conclude(store, task)
        graph = store.graph() if ended else graph

        for node in [node for node in graph if _is_stale(run, graph, node)]:
            with store.editing(node.n) as task:
                follow_ups.resume(task)
                task.earlier_problem += (
                    "\nA task that it builds on has changed since, so check whether that still holds."
                )
            graph.note_state(task)

        for node, state, blocked_by in graph.unstarted():
            if (node.state, node.blocked_by) != (state, blocked_by):
                with store.editing(node.n) as task:
                    task.state = state
                    task.blocked_by = blocked_by


def _awaits_conclusion(node: Node) -> bool:
    return bool(node.fallback or node.settles or node.is_verifying)


def _conclude(store: RunStore, task: Task) -> None:
    if task.fallback:
        follow_ups.end_follow_up(task)
    elif task.settles:
        _end_settlement(store, task)
    else:
        end_verifying(task)


def _is_stale(run: Run, graph: Graph, node: Node) -> bool:
    """Return whether a step has failed the check on work that has since been replaced."""
    if node.state != "check-failed" or node.is_own or not node.after:
        return False
    if run.is_stopped or node.dropped_by or node.is_erased:
        return False
    return node.basis != graph.basis(node.n) and not graph.builders(node.n)


def _end_settlement(store: RunStore, job: Task) -> None:
    """Give the record of a settlement to its tasks. The one at which it has failed gets no other."""
    settled = [n for attempt in job.history for n in attempt.settled]
    last = job.attempt.settling if job.history else None
    if job.state == "cancelled" or (settled and not last):
        failed = []
    elif last and last.reason != "locks":
        failed = [last.n]
    else:  # it would fail in the same way for any of them
        failed = job.settles

    worked_on = [*dict.fromkeys((*settled, *failed, *([last.n] if last else ())))] or job.settles[:1]
    for n in worked_on:
        with store.editing(n) as task:
            _add_attempts(task, job, has_failed=n in failed or n not in settled)
            if n in failed:
                task.settled_for.append(job.settles_for)
                task.settlement = last.answer if last and last.n == n else task.settlement
            if n in settled and task.combined in follow_ups.LEFT_OUT:
                task.combined = None

    with store.editing(worked_on[-1]) as task:
        task.kept |= job.kept
        task.denied += job.denied
        task.questions += job.questions
        task.messages += job.messages
        task.usage = job.usage.plus(task.usage) if job.usage else task.usage

    job.settles = []
    job.history = []
    job.kept = {}
    job.messages = []
    job.usage = None
    job.output = ""
    job.state = "settled"


def _add_attempts(task: Task, job: Task, *, has_failed: bool) -> None:
    attempts = [msgspec.structs.replace(each, settling=None, settled=[]) for each in job.history]
    if attempts and not has_failed:
        attempts[-1].outcome = "passed"
        attempts[-1].detail = ""

    # The last attempt of a task that is at work is its own.
    at = len(task.history) - (task.state in ("working", "checking"))
    task.history[at:at] = attempts
