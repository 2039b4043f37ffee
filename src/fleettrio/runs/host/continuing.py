"""Work out what remains of a run after the caller has merged a part of it. Functions block, and raise `RunError`."""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.updates import NEW_RUN
from fleettrio.runs.model.decisions import has_rest, open_matters
from fleettrio.runs.model.records import SUCCEEDED, Run, RunError
from fleettrio.schema.runs import RunRequest

__all__ = ("CarryOver", "carry_over", "merged_tasks", "without")

_REST = "An earlier run has done the other parts of this task, which are in your files. It has left this undone:"


class CarryOver(msgspec.Struct):
    """What a new run must know about the run that it continues."""

    done: list[str] = []
    """The keys that the new run omits."""
    dropped: list[str] = []
    """Those among them whose work its base lacks."""
    unmerged: list[int] = []
    """The earlier tasks that succeeded, and that the caller has not merged."""
    unchanged: list[int] = []
    """The earlier tasks that are omitted although they changed nothing."""
    left: dict[str, str] = {}
    """What remains of the items that are partly merged, by key."""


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


def carry_over(store: RunStore, request: RunRequest, *, is_same_list: bool) -> CarryOver:
    """Return what a new run from another base omits. Refuse one that would repeat this run's work."""
    run = store.run()
    moved = f"HEAD has moved since the run {run.name} started from {run.base[:12]}"
    if not run.is_over:
        hint = f"wait with `fleettrio review --wait`, cancel it with `fleettrio stop run:{run.name}`, or {NEW_RUN}"
        raise RunError("head-moved", f"{moved}, and that run has not finished", hint)
    merged = merged_tasks(store, set(request.merged))
    found = _done_keys(store, merged, has_base=run.base in request.merged) if is_same_list else None
    unfinished = _unfinished(store, found or ())
    done = set(found or ()) - unfinished.keys()
    known = {*(task.key for task in store.tasks()), *run.done_before * is_same_list}
    repeated = [task.title for task in request.tasks if task.key in known]
    if repeated and found is None:
        text = f"{moved}, and the file still has {len(repeated)} of its tasks, such as {repeated[0]!r}"
        hint = f"merge its work, tick or remove them, check out that commit to continue the run, or {NEW_RUN} with them"
        raise RunError("head-moved", text, hint)
    if repeated and all(task.key in done for task in request.tasks):
        text = f"{moved}, and no task remains: each one is merged, dropped or changed nothing"
        raise RunError("head-moved", text, f"add tasks to the file, or {NEW_RUN} that repeats them")
    if found is None:
        return CarryOver()
    others = [task for task in store.tasks() if task.n not in merged]
    dropped = {*run.dropped_before, *(task.key for task in others if task.dropped_by == "review")}
    unmerged = [task.n for task in others if task.state in SUCCEEDED and not task.dropped_by]
    listed = {task.key for task in request.tasks} & done
    unchanged = [task.n for task in store.tasks("no-change") if task.key in listed and not task.dropped_by]
    left = {key: text for key, text in (run.left_before | unfinished).items() if text and key not in done}
    return CarryOver(sorted(done), sorted(dropped), unmerged, unchanged, left)


def _unfinished(store: RunStore, keys: Collection[str]) -> dict[str, str]:
    """Return those of `keys` whose work is undone, or has a rest, with that rest."""
    graph = store.graph()
    found = {}
    for task in store.tasks():
        if task.key in keys and has_rest(task):
            found[graph[graph.family(task.n)[0]].key] = task.left * ("undone" not in open_matters(task))
    return found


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
            rest = f"\n\n{_REST}\n{run.left_before[task.key]}" if task.key in run.left_before else ""
            tasks.append(msgspec.structs.replace(task, text=task.text + rest, after=after))
    return msgspec.structs.replace(request, tasks=tasks, ticked=[*request.ticked, *inherited])


def _done_keys(store: RunStore, merged: set[int], *, has_base: bool) -> set[str] | None:
    """Return the keys of the tasks that are not part of the rest, or None if nothing is provably merged."""
    run = store.run()
    done = set(merged)
    # If a later round has nothing to merge, the proof of the earlier ones is enough.
    if not done and not ((run.done_before or run.left_before) and has_base and not store.numbers(*SUCCEEDED)):
        return None
    unchanged = {task.n: task.after for task in store.tasks("no-change")}
    while further := {n for n, after in unchanged.items() if n not in done and done.issuperset(after)}:
        done |= further
    return {*run.done_before, *(task.key for task in store.tasks() if task.n in done or task.dropped_by == "review")}
