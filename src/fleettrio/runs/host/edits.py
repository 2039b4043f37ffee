"""What an operator can do to the runs of a host. Each change is one transaction, which the runner then notices.

Functions block, and raise `FleetTrioError` or `OSError`.
"""

from __future__ import annotations

import contextlib
import itertools
import secrets
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from fleettrio._util.files import make_folder, remove_tree, sync_folder
from fleettrio.errors import USAGE
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.ownership import Listing, other_origin, refusal
from fleettrio.runs.host.store import RunStore, stored_runs
from fleettrio.runs.model import states
from fleettrio.runs.model.records import UNFINISHED, Run, RunError, Task
from fleettrio.schema.runs import (
    MAX_TASKS,
    MAX_TEXT,
    Combined,
    ExtraOptions,
    RunAgent,
    RunProfile,
    RunRequest,
    StartedRun,
)
from fleettrio.states import ERASED_TEXT

__all__ = ("drop", "erase", "follow_up", "nothing_to_do", "run_to_update", "start", "stop")

_NEW = "add --new to start another run"


def start(runs_dir: Path, source: Path, request: RunRequest, profiles: Sequence[RunProfile], host: str) -> StartedRun:
    """Create a run for the operator of `host`, or update the one with its list. Calls must not overlap."""
    runs = _runs_of(runs_dir, request.project)
    for run in [run for run in runs if run.state == "refused" and request.name in (run.stem, run.name)]:
        stop(RunStore(runs_dir / run.id))
        runs.remove(run)
    if earlier := run_to_update(runs_dir, request, host):
        return _update(RunStore(runs_dir / earlier.id), request)
    if not request.tasks:
        raise RunError("no-tasks", "the file has no open task", "write each task as an item of a list", USAGE)
    taken = {name.casefold() for name in (*request.taken, *(run.name for run in runs))}
    names = (request.name + f"-{number}" * (number > 1) for number in itertools.count(1))
    run_id = secrets.token_hex(8)
    run = Run(
        id=run_id,
        name=next(name for name in names if name.casefold() not in taken),
        stem=request.name,
        project=request.project,
        project_name=request.project_name,
        base=request.base,
        operator_host=host,
        options=request.options,
        agents=[RunAgent(f"{each.name[:20]}-{run_id[:6]}-{n}", each.name) for n, each in enumerate(profiles, 1)],
        check_profile=max(profiles, key=lambda each: each.has_sandbox).name,
        stateless=[each.name for each in profiles if each.is_stateless],
        folder=request.folder,
        extra=_extra(ExtraOptions(), request),
        source=request.source,
    )
    return _create(runs_dir, source, request, run)


def run_to_update(runs_dir: Path, request: RunRequest, host: str) -> Run | None:
    """Return the newest run with the request's name and list, or None if the request starts a new run."""
    found: list[tuple[Run, str]] = []
    for run in () if request.new else _runs_of(runs_dir, request.project):
        if request.name in (run.stem, run.name) and run.state != "refused":
            with contextlib.suppress(RunError):  # it is damaged
                found.append((run, _other_origin(RunStore(runs_dir / run.id), request, host)))
    if not found:
        return None
    run, origin = min(found, key=lambda each: bool(each[1]))
    if run.base != request.base:
        _check_successor(RunStore(runs_dir / run.id), request)
        return None
    if origin:
        raise refusal(run.name, origin)
    return run


def _runs_of(runs_dir: Path, project: str) -> list[Run]:
    return [run for run in stored_runs(runs_dir) if run.project == project and not run.is_abandoned]


def _other_origin(store: RunStore, request: RunRequest, host: str) -> str:
    run = store.run()
    stored = Listing(run.source, run.folder, {task.key for task in store.tasks() if not task.dropped_by})
    given = Listing(request.source, request.folder, {*request.ticked, *(task.key for task in request.tasks)})
    return other_origin(stored, given, is_known=host == run.operator_host and run.name in request.taken)


def _extra(stored: ExtraOptions, request: RunRequest) -> ExtraOptions:
    """Apply the options that were given."""
    values = msgspec.structs.asdict(stored)
    if unknown := sorted(request.extra.keys() - values.keys()):
        text = f"the host's release lacks the option {unknown[0][:100]!r}"
        raise RunError("unknown-option", text, "omit it, or update fleettrio on the host")
    try:
        return msgspec.convert(values | request.extra, ExtraOptions)
    except msgspec.ValidationError as error:
        raise RunError("usage", f"an option of the run is invalid: {error}", "correct it", USAGE) from None


def _check_successor(store: RunStore, request: RunRequest) -> None:
    run = store.run()
    moved = f"HEAD has moved since the run {run.name} started from {run.base[:12]}"
    if not run.is_over:
        hint = f"wait with `fleettrio review --wait`, cancel it with `fleettrio stop run:{run.name}`, or {_NEW}"
        raise RunError("head-moved", f"{moved}, and that run has not finished", hint)
    keys = {task.key for task in store.tasks()}
    if repeated := [task.title for task in request.tasks if task.key in keys]:
        hint = f"tick or remove them, check out that commit to continue the run, or {_NEW} with them"
        raise RunError(
            "head-moved", f"{moved}, and the file still has {len(repeated)} of its tasks, such as {repeated[0]!r}", hint
        )


def _create(runs_dir: Path, source: Path, request: RunRequest, run: Run) -> StartedRun:
    make_folder(draft := runs_dir / f".{run.id}")
    try:
        Repository(draft).create(source, request)
        store = RunStore(draft)
        store.create(run)
        with store.transaction():
            added = _add(store, request)
        draft.rename(runs_dir / run.id)
    except BaseException:
        remove_tree(draft)
        raise
    sync_folder(runs_dir)
    return StartedRun(id=run.id, name=run.name, is_new=True, added=added)


def _add(store: RunStore, request: RunRequest) -> list[int]:
    known = {task.key for task in store.tasks()}
    items = dict(enumerate((item for item in request.tasks if item.key not in known), len(store.numbers()) + 1))
    if max(items, default=0) > MAX_TASKS:
        raise RunError("too-many", f"a run can have {MAX_TASKS} tasks, including the dropped ones", _NEW, USAGE)
    for n, item in items.items():
        store.put(Task(n=n, key=item.key, title=item.title, text=item.text))
    return [*items]


def _update(store: RunStore, request: RunRequest) -> StartedRun:
    run = store.run()
    fixed = {
        "--setup": (request.options.setup, run.options.setup),
        "--check": (request.options.check, run.options.check),
        "--with": (sorted(request.profiles), sorted(agent.profile for agent in run.agents)),
    }
    if differing := [option for option, (given, stored) in fixed.items() if given and given != stored]:
        raise RunError("other-options", f"the run {run.name} has another {differing[0]}", f"omit that, or {_NEW}")
    result = StartedRun(id=run.id, name=run.name, is_new=False)
    texts = {item.key: item.text for item in request.tasks}
    with store.editing_run() as run:
        unchanged = {"setup", "check", "base_check", *request.omitted}
        kept = {name: value for name, value in msgspec.structs.asdict(run.options).items() if name in unchanged}
        run.options = msgspec.structs.replace(request.options, **kept)
        run.extra = _extra(run.extra, request)
        run.source = request.source or run.source
        store.forget_verdicts()
        for task in store.tasks():
            if task.key in texts:
                _update_task(task, texts[task.key], result, rerun_failed=request.rerun_failed)
                store.put(task)
            elif task.key not in request.ticked and not task.dropped_by:
                task.dropped_by = "file"
                _leave_out(store, run, task)
                result.dropped.append(task.n)
        result.added += _add(store, request)
        if result.added or result.dropped or result.repeated:
            _reopen(run)
        elif any(not store.task(n).dropped_by for n in result.cancelled):
            raise nothing_to_do(run.name)
        Repository(store.folder).include(request.files)
    return result


def nothing_to_do(name: str) -> RunError:
    """Return the error for an update that would seem to start tasks which stay cancelled."""
    hint = f"add --rerun-failed to repeat its cancelled and failed tasks, tick them, or {_NEW}"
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
    elif rerun_failed and not (task.dropped_by or task.is_erased) and _is_being_cancelled(task):
        task.is_cancelled = False
        result.repeated.append(task.n)
    if task.state == "cancelled" or _is_being_cancelled(task):
        result.cancelled.append(task.n)
    if task.state == "queued":  # its context may have changed
        task.text = text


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
            _leave_out(store, run, task)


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


def _is_being_cancelled(task: Task) -> bool:
    return task.is_cancelled and task.state in UNFINISHED


def _cancel(task: Task) -> None:
    task.is_cancelled = task.state in UNFINISHED
    if task.state == "queued":
        task.state = "cancelled"


def _leave_out(store: RunStore, run: Run, task: Task) -> None:
    _cancel(task)
    task.combined = "dropped"
    store.put(task)
    if task.commit:  # the combined branch may have it
        run.combined = Combined()


@contextlib.contextmanager
def _changing(store: RunStore) -> Iterator[Run]:
    with store.editing_run() as run:
        yield run
        _reopen(run)


def _reopen(run: Run) -> None:
    run.revision += 1
    run.fetched_at = 0
    if run.state == "finished":
        run.enter("running")
