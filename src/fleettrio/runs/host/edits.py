"""What an operator can do to a run's tasks. Each change is one transaction, which the runner then notices.

Functions block, and raise `FleetTrioError` or `OSError`.
"""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Iterator

from fleettrio.errors import USAGE
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model import states
from fleettrio.runs.model.records import UNFINISHED, Run, RunError, Task
from fleettrio.schema.runs import (
    MAX_TEXT,
    Combined,
)
from fleettrio.states import ERASED_TEXT

__all__ = ("drop", "erase", "follow_up", "is_being_cancelled", "leave_out", "reopen", "stop")


def follow_up(store: RunStore, n: int, text: str, key: str) -> None:
    """Queue a finished task again, to continue from its commit."""
    if key in store.task(n).follow_ups:
        return
    with _changing(store), store.editing(n) as task:
        if task.state in UNFINISHED:
            raise RunError("unfinished", f"task {n} has not finished", "wait for it with `fleettrio review --wait`")
        if not text.strip() or sum(map(len, (text, *task.follow_ups.values()))) > MAX_TEXT:
            problem = f"a follow-up needs a text, and those of a task can have {MAX_TEXT} characters in all"
            raise RunError("usage", problem, "say briefly what to change", USAGE)
        store.forget_verdicts()
        task.follow_ups[key or secrets.token_hex(8)] = text
        task.earlier_answer = task.answer or task.earlier_answer
        task.start = task.commit
        if task.combined in ("conflict", "breaks-check"):
            task.needs_merge = task.combined
        if any(other.dropped_by or not other.commit for other in map(store.task, task.contains)):
            task.start = ""  # its commit has work that is no longer wanted
            task.merge = ""
        failure = task.reason if task.state == "failed" else ""
        states.requeue(task)
        task.earlier_failure = failure


def drop(store: RunStore, n: int) -> None:
    if store.task(n).dropped_by != "review":
        with _changing(store) as run:
            task = store.task(n)
            task.dropped_by = "review"
            leave_out(store, run, task)


def stop(store: RunStore) -> int:
    """Cancel the unfinished tasks, and return their number."""
    with store.editing_run() as run:
        run.is_abandoned = run.state in ("starting", "refused")
        numbers = store.numbers(*UNFINISHED)
        for n in numbers:
            with store.editing(n) as task:
                _cancel(task)
    return len(numbers)


def erase(store: RunStore, n: int) -> None:
    """Remove a task's texts, without which it cannot continue."""
    with store.editing_run() as run, store.editing(n) as task:
        run.combined_output = run.combined_output and ERASED_TEXT
        store.forget_verdicts()  # their output may quote it
        task.is_erased = True
        _cancel(task)


def is_being_cancelled(task: Task) -> bool:
    return task.is_cancelled and task.state in UNFINISHED


def _cancel(task: Task) -> None:
    task.is_cancelled = task.state in UNFINISHED
    if task.state == "queued":
        task.state = "cancelled"


def leave_out(store: RunStore, run: Run, task: Task) -> None:
    _cancel(task)
    task.combined = "dropped"
    store.put(task)
    if task.commit:  # the combined branch may have it
        run.combined = Combined()


@contextlib.contextmanager
def _changing(store: RunStore) -> Iterator[Run]:
    with store.editing_run() as run:
        yield run
        reopen(run)


def reopen(run: Run) -> None:
    run.revision += 1
    run.fetched_at = 0
    if run.state == "finished":
        run.enter("running")
