"""Keep another reading of a file from cancelling or repeating a run's tasks. Functions block, and raise `RunError`.

A task's key depends on how its file was read, and so can the run's name.
"""

from fleettrio.runs.host.edits import NEW_RUN
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model.records import UNFINISHED, Run, RunError
from fleettrio.runs.reading.task_file import CONTEXT, Item
from fleettrio.schema.runs import RunRequest

_REASON = "other-reading"


def format_of(read: Run | RunRequest) -> str:
    """Return how a file was read. Neither 0.5.0 nor `--as-list` names a format."""
    return read.format or "list"


def other_reading(store: RunStore, request: RunRequest) -> RunError | None:
    """Return the error for an update whose file was not read as the run's was."""
    run = store.run()
    is_ordered = any(node.after for node in store.graph() if not (node.is_own or node.continues))
    has_order = is_ordered or any(task.after for task in request.tasks)
    if format_of(run) != format_of(request) or (run.format != request.format and has_order):
        return _other_format(run, request, is_flat=not run.format or (run.format == "list" and not is_ordered))
    if run.in_order != request.in_order:
        text = f"the run {run.name} was started {'with' if run.in_order else 'without'} --in-order"
        return RunError(_REASON, text, f"{'add' if run.in_order else 'omit'} --in-order to update it, or {NEW_RUN}")
    if not run.reader and (n := _cut_elsewhere(store, request)):
        text = f"an earlier release started the run {run.name}, and its task {n} is now read as part of other text"
        return RunError(_REASON, text, f"change that run with `fleettrio review`, or {NEW_RUN}")
    return None


def check_not_repeated(store: RunStore, request: RunRequest) -> None:
    """Refuse a new run if this one has its work, from another reading of the file."""
    run = store.run()
    if format_of(run) != "list":
        if format_of(request) == "list" and (run.base, run.source) == (request.base, request.source):
            raise _other_format(run, request, is_flat=False)
    elif request.list_name in (run.stem, run.name) and not _open_keys(store).isdisjoint(request.list_keys):
        text = f"the run {run.name} has read this plan as a list, and has unfinished or unmerged work for it"
        raise RunError(_REASON, text, f"add --as-list to continue that run, or {NEW_RUN} that reads it as a plan")


def _cut_elsewhere(store: RunStore, request: RunRequest) -> int:
    """Return the number of a task that an update would drop, although the file still has all its lines, or 0."""
    listed = {"", *request.ticked, *(task.key for task in request.tasks)}
    lines = {Item(0, line).words for line in {line for task in request.tasks for line in task.text.split("\n")}}
    for task in store.tasks():
        if not task.is_listed:
            continue
        own = (Item(0, line).words for line in task.text.partition(CONTEXT)[0].split("\n"))
        if task.key not in listed and not (task.dropped_by or task.continues) and lines.issuperset(filter(None, own)):
            return task.n
    return 0


def _open_keys(store: RunStore) -> set[str]:
    merged = store.run().closed_tasks
    tasks = (task for task in store.tasks() if task.is_listed and not task.dropped_by and task.n not in merged)
    return {task.key for task in tasks if task.commit or task.state in UNFINISHED}


def _other_format(run: Run, request: RunRequest, *, is_flat: bool) -> RunError:
    if is_flat and request.format:
        remedy = "add --as-list"
    elif request.format:
        remedy = "give the file its earlier form"
    else:
        remedy = "omit --as-list"
    stored = "a list of independent tasks" if is_flat else f"a plan ({run.format})"
    text = f"the run {run.name} has read its file as {stored}, and this command reads it differently"
    return RunError(_REASON, text, f"{remedy} to update that run, or {NEW_RUN}")
