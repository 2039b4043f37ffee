"""Apply a version of the task file to a run. Functions block, and raise `FleetTrioError` or `OSError`."""

import msgspec

from fleettrio.config.decoding import describe_error
from fleettrio.errors import USAGE
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.boundary import check_paths
from fleettrio.runs.host.carried_gaps import adopt_gaps
from fleettrio.runs.host.continuing import carry_over
from fleettrio.runs.host.edits import NEW_RUN, is_being_cancelled, leave_out, reopen
from fleettrio.runs.host.linking import add_tasks, has_used_order
from fleettrio.runs.host.readings import check_tasks_kept
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.verdicts import renew
from fleettrio.runs.model import follow_ups, states
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.records import UNFINISHED, UNSTARTED, Run, RunError, Task
from fleettrio.runs.model.rights import check_rights
from fleettrio.runs.model.verification import answered_count
from fleettrio.schema.runs import (
    ExtraOptions,
    RunRequest,
    StartedRun,
)


def extra_options(stored: ExtraOptions, request: RunRequest) -> ExtraOptions:
    """Apply the options that were given."""
    values = msgspec.structs.asdict(stored)
    if unknown := sorted(request.extra.keys() - values.keys()):
        raise RunError("unknown-option", f"a run has no option {unknown[0][:100]!r}", "omit it, or correct its name")
    try:
        return msgspec.convert(values | request.extra, ExtraOptions)
    except msgspec.ValidationError as error:
        raise RunError(
            "usage", f"an option of the run is invalid: {describe_error(error)}", "correct it", USAGE
        ) from None


def update(store: RunStore, request: RunRequest) -> StartedRun:
    run = store.run()
    fixed = {
        "--setup": (request.options.setup, run.options.setup),
        "--check": (request.options.check, run.options.check),
        "--terminal": (request.extra.get("terminal"), not run.headless),
        "--with": (sorted(request.profiles), sorted(run.team)),
        "--verify": (request.extra.get("verifier"), run.extra.verifier),
    }
    emptied = {f"--{name}" for name in ("setup", "check") if name not in request.omitted}
    if differing := [name for name, (given, stored) in fixed.items() if (given or name in emptied) and given != stored]:
        raise RunError("other-options", f"the run {run.name} has another {differing[0]}", f"omit that, or {NEW_RUN}")
    result = StartedRun(id=run.id, name=run.name, is_new=False)
    with store.editing_run() as run:
        before = store.graph()
        request = carry_over(run, request, {node.key for node in before})
        settled, verified = run.extra.settle, run.extra.verify
        unchanged = {"setup", "check", "base_check", *request.omitted}
        kept = {name: value for name, value in msgspec.structs.asdict(run.options).items() if name in unchanged}
        run.options = msgspec.structs.replace(request.options, **kept)
        run.extra = extra_options(run.extra, request)
        check_rights(run, request.extra)
        check_paths(run, request.extra)
        run.source = request.source or run.source
        store.forget_verdicts()
        blocked = store.numbers("blocked")
        _update_tasks(store, run, request, result)
        added = add_tasks(store, request)
        check_tasks_kept(run, before, store.graph())
        adopt_gaps(store, request, added)
        result.added += added
        if not (result.added or result.dropped or result.repeated):  # a new order alone may have freed them
            result.added = sorted(set(blocked).intersection(store.numbers(*UNFINISHED)))
        may_settle = run.extra.settle and (not settled or (run.is_stopped and request.rerun_failed))
        store.put_run(run)  # the judge reads the new options
        may_verify = run.extra.verify and ((request.rerun_failed and renew(store)) or not verified)
        if result.added or result.dropped or result.repeated or may_settle or may_verify:
            reopen(store, run)
        elif any(not store.task(n).dropped_by for n in result.cancelled):
            raise _nothing_to_do(run.name)
        Repository(store.folder).include(request.files)
    return result


def _update_tasks(store: RunStore, run: Run, request: RunRequest, result: StartedRun) -> None:
    texts = {item.key: item.text for item in request.tasks}
    listed = {*texts, *request.ticked}
    graph = store.graph()
    judgement = store.judgement()
    ordered = {n for node in graph if node.after and not node.is_own for n in (node.n, *node.after)}
    # A step that failed and is ticked has been done by hand, and must no longer block the others.
    listed -= {node.key for node in map(graph.__getitem__, ordered) if node.key not in texts and _has_failed(node)}
    for node in graph:  # a follow-up stays as long as its step does
        if node.continues and graph[node.continues].key in listed:
            listed.add(node.key)
            texts[node.key] = store.task(node.n).text
    for task in store.tasks():
        if task.key in texts:
            is_carried = task.is_left_failing and any(node.state != "no-change" for node in graph.builders(task.n))
            is_unfinished = "unfinished" in judgement.kinds(task.n)
            rerun_failed = request.rerun_failed and not is_carried
            _update_task(task, texts[task.key], result, rerun_failed=rerun_failed, is_unfinished=is_unfinished)
            store.put(task)
        elif task.key not in listed and not (task.dropped_by or task.is_update) and task.is_listed:
            _check_removal(graph, task, listed)
            task.dropped_by = "file"
            leave_out(store, run, task)
            result.dropped.append(task.n)


def _has_failed(node: Node) -> bool:
    return node.state in ("failed", "check-failed", "cancelled", "blocked") and not node.is_left_failing


def _check_removal(graph: Graph, task: Task, listed: set[str]) -> None:
    for node in graph.descendants(task.n):
        if node.key in listed and has_used_order(graph, node):
            problem = f"the file changes or removes task {task.n}, {task.title!r}, on which task {node.n} has built"
            hint = f"restore its words, and use `fleettrio review {task.n}` with --again TEXT or --drop; or {NEW_RUN}"
            raise RunError("built-on", problem, hint)


def _nothing_to_do(name: str) -> RunError:
    """Return the error for an update that would seem to start tasks which stay cancelled."""
    hint = f"add --rerun-failed to repeat its cancelled and failed tasks, tick them, or {NEW_RUN}"
    return RunError("cancelled", f"the run {name} was stopped, or has cancelled tasks; nothing was started", hint)


def _update_task(task: Task, text: str, result: StartedRun, *, rerun_failed: bool, is_unfinished: bool) -> None:
    if task.dropped_by == "file":
        task.dropped_by = ""
        task.is_cancelled = False
        task.combined = None
        result.added.append(task.n)
        if task.state == "cancelled":
            states.requeue(task)
    has_failed = task.state in ("failed", "check-failed", "cancelled") or (task.state == "no-change" and is_unfinished)
    has_failed_follow_up = is_unfinished and answered_count(task) < len(task.follow_ups)
    if rerun_failed and not task.dropped_by and has_failed:
        states.requeue(task)
        result.repeated.append(task.n)
    elif rerun_failed and not task.is_erased and has_failed_follow_up:
        follow_ups.resume(task)
        result.repeated.append(task.n)
    elif rerun_failed and not (task.dropped_by or task.is_erased) and is_being_cancelled(task):
        task.is_cancelled = False
        result.repeated.append(task.n)
    if task.state == "cancelled" or is_being_cancelled(task):
        result.cancelled.append(task.n)
    if task.state in UNSTARTED and not task.is_erased:  # its context may have changed
        task.text = text
