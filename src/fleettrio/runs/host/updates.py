"""Apply a version of the task file to a run. Functions block, and raise `FleetTrioError` or `OSError`."""

from __future__ import annotations

import msgspec

from fleettrio.errors import USAGE
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.edits import is_being_cancelled, leave_out, reopen
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model import states
from fleettrio.runs.model.records import RunError, Task
from fleettrio.schema.runs import (
    MAX_TASKS,
    ExtraOptions,
    RunRequest,
    StartedRun,
)

__all__ = ("NEW_RUN", "add_tasks", "extra_options", "nothing_to_do", "update")

NEW_RUN = "add --new to start another run"


def extra_options(stored: ExtraOptions, request: RunRequest) -> ExtraOptions:
    """Apply the options that were given."""
    values = msgspec.structs.asdict(stored)
    if unknown := sorted(request.extra.keys() - values.keys()):
        text = f"the host's release lacks the option {unknown[0][:100]!r}"
        raise RunError("unknown-option", text, "omit it, or update fleettrio on the host")
    try:
        return msgspec.convert(values | request.extra, ExtraOptions)
    except msgspec.ValidationError as error:
        raise RunError("usage", f"an option of the run is invalid: {error}", "correct it", USAGE) from None


def add_tasks(store: RunStore, request: RunRequest) -> list[int]:
    known = {task.key for task in store.tasks()}
    items = dict(enumerate((item for item in request.tasks if item.key not in known), len(store.numbers()) + 1))
    if max(items, default=0) > MAX_TASKS:
        raise RunError("too-many", f"a run can have {MAX_TASKS} tasks, including the dropped ones", NEW_RUN, USAGE)
    for n, item in items.items():
        store.put(Task(n=n, key=item.key, title=item.title, text=item.text))
    return [*items]


def update(store: RunStore, request: RunRequest) -> StartedRun:
    run = store.run()
    fixed = {
        "--setup": (request.options.setup, run.options.setup),
        "--check": (request.options.check, run.options.check),
        "--with": (sorted(request.profiles), sorted(agent.profile for agent in run.agents)),
    }
    if differing := [option for option, (given, stored) in fixed.items() if given and given != stored]:
        raise RunError("other-options", f"the run {run.name} has another {differing[0]}", f"omit that, or {NEW_RUN}")
    result = StartedRun(id=run.id, name=run.name, is_new=False)
    texts = {item.key: item.text for item in request.tasks}
    with store.editing_run() as run:
        unchanged = {"setup", "check", "base_check", *request.omitted}
        kept = {name: value for name, value in msgspec.structs.asdict(run.options).items() if name in unchanged}
        run.options = msgspec.structs.replace(request.options, **kept)
        run.extra = extra_options(run.extra, request)
        run.source = request.source or run.source
        store.forget_verdicts()
        for task in store.tasks():
            if task.key in texts:
                _update_task(task, texts[task.key], result, rerun_failed=request.rerun_failed)
                store.put(task)
            elif task.key not in request.ticked and not task.dropped_by:
                task.dropped_by = "file"
                leave_out(store, run, task)
                result.dropped.append(task.n)
        result.added += add_tasks(store, request)
        if result.added or result.dropped or result.repeated:
            reopen(run)
        elif any(not store.task(n).dropped_by for n in result.cancelled):
            raise nothing_to_do(run.name)
        Repository(store.folder).include(request.files)
    return result


def nothing_to_do(name: str) -> RunError:
    """Return the error for an update that would seem to start tasks which stay cancelled."""
    hint = f"add --rerun-failed to repeat its cancelled and failed tasks, tick them, or {NEW_RUN}"
    return RunError("cancelled", f"the run {name} was stopped, or has cancelled tasks; nothing was started", hint)


def _update_task(task: Task, text: str, result: StartedRun, *, rerun_failed: bool) -> None:
    if task.dropped_by == "file":
        task.dropped_by = ""
        task.is_cancelled = False
        task.combined = None
        result.added.append(task.n)
        if task.state == "cancelled":
            states.requeue(task)
    if rerun_failed and not task.dropped_by and task.state in ("failed", "check-failed", "cancelled"):
        states.requeue(task)
        result.repeated.append(task.n)
    elif rerun_failed and not (task.dropped_by or task.is_erased) and is_being_cancelled(task):
        task.is_cancelled = False
        result.repeated.append(task.n)
    if task.state == "cancelled" or is_being_cancelled(task):
        result.cancelled.append(task.n)
    if task.state == "queued":  # its context may have changed
        task.text = text
