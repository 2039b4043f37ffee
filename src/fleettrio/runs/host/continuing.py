"""Work out what remains of a run after the caller has merged a part of it. Functions block, and raise `RunError`."""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.updates import NEW_RUN
from fleettrio.runs.model.records import SUCCEEDED, Run, RunError
from fleettrio.schema.runs import RunRequest

__all__ = ("done_before", "dropped_before", "merged_tasks", "unmerged_tasks", "without")


def merged_tasks(store: RunStore, merged: Collection[str]) -> set[int]:
    """Return the tasks whose work is in the commits `merged`."""
    combined = store.run().combined.commit
    needs: dict[int, list[int]] = {}
    pending = []
    for task in store.tasks():
        needs[task.n] = [*task.after, *task.contains]
        has_work = bool(task.files) or task.state in SUCCEEDED  # otherwise its commit has only that of others
        if (has_work and task.commit in merged) or (task.combined == "yes" and combined in merged):
            pending.append(task.n)
    found: set[int] = set()
    while pending:
        if (n := pending.pop()) not in found:
            found.add(n)
            pending += needs[n]
    return found


def done_before(store: RunStore, request: RunRequest, *, is_same_list: bool) -> list[str]:
    """Return the keys that a new run from another base omits. Refuse one that would repeat this run's work."""
    run = store.run()
    moved = f"HEAD has moved since the run {run.name} started from {run.base[:12]}"
    if not run.is_over:
        hint = f"wait with `fleettrio review --wait`, cancel it with `fleettrio stop run:{run.name}`, or {NEW_RUN}"
        raise RunError("head-moved", f"{moved}, and that run has not finished", hint)
    done = _done_keys(store, set(request.merged)) if is_same_list else set()
    known = {*(task.key for task in store.tasks()), *run.done_before * is_same_list}
    repeated = [task.title for task in request.tasks if task.key in known]
    if repeated and not done:
        text = f"{moved}, and the file still has {len(repeated)} of its tasks, such as {repeated[0]!r}"
        hint = f"merge its work, tick or remove them, check out that commit to continue the run, or {NEW_RUN} with them"
        raise RunError("head-moved", text, hint)
    if repeated and all(task.key in done for task in request.tasks):
        text = f"{moved}, and no task remains: each one is merged, dropped or needed no change"
        raise RunError("head-moved", text, f"add tasks to the file, or {NEW_RUN} that repeats them")
    return sorted(done)


def unmerged_tasks(store: RunStore, merged: Collection[str]) -> list[int]:
    """Return the tasks that succeeded, and whose work is not in the commits `merged`."""
    done = merged_tasks(store, merged)
    return [task.n for task in store.tasks(*SUCCEEDED) if task.n not in done and not task.dropped_by]


def dropped_before(store: RunStore, merged: Collection[str]) -> list[str]:
    """Return the keys that a new run omits although its base lacks their work."""
    done = merged_tasks(store, merged)
    dropped = (node.key for node in store.graph() if node.dropped_by == "review" and node.n not in done)
    return sorted({*store.run().dropped_before, *dropped})


def without(request: RunRequest, run: Run) -> RunRequest:
    """Tick the items that a run omits. What builds on one of them then builds on its predecessors."""
    omitted = set(run.done_before)
    dropped = {task.key: task.title for task in request.tasks if task.key in run.dropped_before}
    inherited: dict[str, list[str]] = {}
    tasks = []
    for task in request.tasks:
        after = [*dict.fromkeys(each for key in task.after for each in inherited.get(key, [key]))]
        if task.key in omitted:
            inherited[task.key] = after
        elif missing := next((dropped[key] for key in task.after if key in dropped), None):
            text = f"{task.title!r} builds on {missing!r}, which was dropped from an earlier run"
            raise RunError("dropped-step", text, "remove or tick the dropped step, or reword it to have it done again")
        else:
            tasks.append(msgspec.structs.replace(task, after=after))
    return msgspec.structs.replace(request, tasks=tasks, ticked=[*request.ticked, *inherited])


def _done_keys(store: RunStore, merged: Collection[str]) -> set[str]:
    """Return the keys of the tasks that are not part of the rest, or none if nothing is provably merged."""
    run = store.run()
    done = merged_tasks(store, merged)
    # If a later round has nothing to merge, the proof of the earlier ones is enough.
    if not done and not (run.done_before and run.base in merged and not store.numbers(*SUCCEEDED)):
        return set()
    unchanged = {task.n: task.after for task in store.tasks("no-change")}
    while further := {n for n, after in unchanged.items() if n not in done and done.issuperset(after)}:
        done |= further
    return {*run.done_before, *(task.key for task in store.tasks() if task.n in done or task.dropped_by == "review")}
