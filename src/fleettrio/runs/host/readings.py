"""Keep another reading of a file from cancelling or repeating a run's tasks. Functions block, and raise `RunError`.

A task's key depends on how its file was read, and so can the run's name.
"""

from fleettrio._util.phrases import counted
from fleettrio.runs.host.edits import NEW_RUN
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model.graph import Graph
from fleettrio.runs.model.records import UNFINISHED, Run, RunError
from fleettrio.runs.wording.status import task_list
from fleettrio.schema.runs import RunRequest

READER = 2
"""The version of the rules of reading. Raise it in a release that gives any file other tasks, keys or order."""
_REASON = "other-reading"


def format_of(read: Run | RunRequest) -> str:
    """Return how a file was read. Neither 0.5.0 nor `--as-list` names a format."""
    return read.format or "list"


def other_reading(store: RunStore, request: RunRequest) -> RunError | None:
    """Return the error for an update whose file was not read as the run's was."""
    run = store.run()
    is_ordered = _is_ordered(store.graph())
    has_order = is_ordered or any(task.after for task in request.tasks)
    if format_of(run) != format_of(request) or (run.format != request.format and has_order):
        return _other_format(run, request, is_flat=not run.format or (run.format == "list" and not is_ordered))
    if run.in_order != request.in_order:
        text = f"the run {run.name} was started {'with' if run.in_order else 'without'} --in-order"
        return RunError(_REASON, text, f"{'add' if run.in_order else 'omit'} --in-order to update it, or {NEW_RUN}")
    return None


def check_tasks_kept(run: Run, before: Graph, after: Graph) -> None:
    """Refuse an update that has changed the tasks of a run which an earlier release has read.

    A run does not keep its file, so an edit cannot be told from another reading of the same text.
    """
    if run.reader == READER:
        return
    kept = [node for node in after if node.n in before]
    added = {node.n for node in after if node.n not in before}
    dropped = {node.n for node in kept if node.dropped_by != before[node.n].dropped_by}
    reordered = {node.n for node in kept if set(node.after) != set(before[node.n].after)}
    hint = f"change that run with `fleettrio review`, put new tasks in another file, or {NEW_RUN}"
    if dropped:
        change = f"drop or restore {task_list(dropped)}"
    elif added:
        change = f"add {counted(len(added), 'task')}"
    elif reordered:
        change = f"reorder {task_list(reordered)}"
        if format_of(run) == "list" and not _is_ordered(before):
            hint = f"add --as-list to keep its tasks independent, or {NEW_RUN}"
    else:
        return
    text = f"an earlier release started the run {run.name}, and the file as it is read now would {change}"
    raise RunError(_REASON, text, hint)


def check_not_repeated(store: RunStore, request: RunRequest) -> None:
    """Refuse a new run if this one has its work, from another reading of the file."""
    run = store.run()
    if format_of(run) != "list":
        if format_of(request) == "list" and (run.base, run.source) == (request.base, request.source):
            raise _other_format(run, request, is_flat=False)
    elif request.list_name in (run.stem, run.name) and not _open_keys(store).isdisjoint(request.list_keys):
        text = f"the run {run.name} has read this plan as a list, and has unfinished or unmerged work for it"
        raise RunError(_REASON, text, f"add --as-list to continue that run, or {NEW_RUN} that reads it as a plan")


def _is_ordered(graph: Graph) -> bool:
    return any(node.after for node in graph if not (node.is_own or node.continues))


def _open_keys(store: RunStore) -> set[str]:
    merged = store.run().closed_tasks
    tasks = (task for task in store.tasks() if task.is_listed and not task.dropped_by and task.n not in merged)
    return {task.key for task in tasks if task.commit or task.state in UNFINISHED}


def _other_format(run: Run, request: RunRequest, *, is_flat: bool) -> RunError:
    if is_flat and request.format:
        remedy = "add --as-list"
    elif request.format and run.reader != READER:
        remedy = "use `fleettrio review`"
    elif request.format:
        remedy = "give the file its earlier form"
    else:
        remedy = "omit --as-list"
    stored = "a list of independent tasks" if is_flat else f"a plan ({run.format})"
    text = f"the run {run.name} has read its file as {stored}, and this command reads it differently"
    return RunError(_REASON, text, f"{remedy} to update that run, or {NEW_RUN}")
