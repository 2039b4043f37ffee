"""Apply what the earlier runs of a task file have done to its items. Functions raise `RunError`."""

from collections.abc import Collection, Sequence

import msgspec

from fleettrio._util.phrases import name_list
from fleettrio.runs.model.records import Run, RunError
from fleettrio.schema.runs import EarlierWork, NewTask, RunRequest


def carry_over(run: Run, request: RunRequest, own: Collection[str] = ()) -> RunRequest:
    """Add the request's earlier work to the run, except for the keys of its `own` tasks. Tick the items to omit."""
    earlier = request.earlier
    run.done_before = sorted({*run.done_before, *earlier.done}.difference(own))
    run.dropped_before = sorted({*run.dropped_before, *earlier.dropped}.difference(own))
    run.left_before |= {key: text for key, text in earlier.left.items() if key not in own}
    tasks = remaining(
        request.tasks, EarlierWork(done=run.done_before, dropped=run.dropped_before, left=run.left_before)
    )
    return msgspec.structs.replace(request, tasks=tasks, ticked=[*request.ticked, *run.done_before])


def remaining(items: Sequence[NewTask], earlier: EarlierWork) -> list[NewTask]:
    """Return the items that are not done. What builds on one that is then builds on its predecessors."""
    omitted = set(earlier.done)
    dropped = {task.key: task.title for task in items if task.key in earlier.dropped}
    inherited: dict[str, list[str]] = {}
    tasks = []
    for task in items:
        after = [*dict.fromkeys(each for key in task.after for each in inherited.get(key, [key]))]
        if task.key in omitted:
            inherited[task.key] = after
        elif missing := next((dropped[key] for key in task.after if key in dropped), None):
            text = f"{task.title!r} builds on {missing!r}, which was dropped from an earlier run"
            if others := [repr(title) for title in dropped.values() if title != missing]:
                text += f"; so was {name_list(others)}"
            raise RunError("dropped-step", text, "remove or tick each dropped step, or reword it to have it done again")
        else:
            text = "\n\n".join(filter(None, (task.text, earlier.left.get(task.key))))
            tasks.append(msgspec.structs.replace(task, text=text, after=after))
    return tasks
