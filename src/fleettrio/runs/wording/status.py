"""The phrases for a run as a whole, and for the numbers of its tasks."""

import itertools
from collections.abc import Collection, Mapping

from fleettrio._util.phrases import counted
from fleettrio.schema.runs import RunView
from fleettrio.transports.text.sanitise import one_line

_PHASES = {
    "broken-sources": "making sure that the check fails on broken source files",
    "setup": "running set-up on the base",
    "check": "running the check on the base",
    "agents": "starting the agents",
    "combining": "combining the results",
    "settling": "merging the tasks that were left out",
    "verifying": "verifying the combined work",
    "repairing": "closing the gaps that its verifier has found",
}


def ranges(numbers: Collection[int], limit: int = 200) -> str:
    """Return text such as `1-3,7`. If that exceeds `limit` characters, it ends with `…` after a whole range."""
    parts = []
    for _, group in itertools.groupby(enumerate(sorted(numbers)), lambda pair: pair[1] - pair[0]):
        run = [str(number) for _, number in group]
        parts += [f"{run[0]}-{run[-1]}"] if len(run) > 2 else run
    text = ",".join(parts)
    return text if len(text) <= limit else text[: text.rfind(",", 0, limit - 1) + 1] + "…"


def describe_team(counts: Mapping[str, int], separator: str) -> str:
    """Return the profiles and their numbers of agents, as `--with` takes them."""
    return separator.join(f"{profile}:{count}" if count > 1 else profile for profile, count in counts.items())


def task_list(numbers: Collection[int], limit: int = 200) -> str:
    return f"{'task' if len(numbers) == 1 else 'tasks'} {ranges(numbers, limit)}"


def status_of(view: RunView) -> str:
    """Say in one line what a run is doing."""
    run = view.summary
    counts = ", ".join(f"{count} {state}" for state, count in sorted(run.counts.items()) if count)
    if run.reason == "other-check":
        return f"waiting for a check of the run {one_line(view.detail, 64)}"
    if run.state == "starting":
        is_skipped = {"setup": not view.options.setup, "check": not view.options.check}.get(run.reason)
        return "starting" if is_skipped else _PHASES.get(run.reason, "starting")
    if run.state == "running":
        return f"{_PHASES.get(run.reason, 'running')}: {counts}"
    return f"{run.state} ({run.reason}): {counts}" if run.reason else f"{run.state}: {counts}"


def verdict_of(view: RunView) -> str:
    """Return a predicate for the combined branch."""
    tasks = [task for task in view.tasks if not task.is_update]
    count = sum(task.combined == "yes" or task.verified == "repaired" for task in tasks)
    verdict = {"passed": "passes the check", None: "is unchecked"}.get(view.summary.combined.check, "FAILS the check")
    return f"has {count} of {counted(len(tasks), 'task')}, and {verdict}"
