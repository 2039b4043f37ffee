"""Shared output of the commands for runs. A run's text is untrusted, and passes the sanitiser."""

from __future__ import annotations

import itertools
import re
from collections.abc import Collection, Iterator
from typing import Any

import msgspec

from fleettrio.cli.agents.peek_view import quote
from fleettrio.cli.common.display import one_line
from fleettrio.cli.runs.usage import total_usage
from fleettrio.schema.runs import RunView, TaskDetail

__all__ = (
    "as_document",
    "changed_lines",
    "conversation_of",
    "counted",
    "print_quoted",
    "ranges",
    "status_of",
    "task_list",
    "verdict_of",
)

_PHASES = {
    "broken-sources": "making sure that the check fails on broken source files",
    "setup": "running set-up on the base",
    "check": "running the check on the base",
    "agents": "starting the agents",
    "combining": "combining the results",
}


def counted(count: int, noun: str) -> str:
    return f"{count} {noun}{'s' * (count != 1)}"


def ranges(numbers: Collection[int], limit: int = 200) -> str:
    """Return text such as `1-3,7`. If that exceeds `limit` characters, it ends with `…` after a whole range."""
    parts = []
    for _, group in itertools.groupby(enumerate(sorted(numbers)), lambda pair: pair[1] - pair[0]):
        run = [str(number) for _, number in group]
        parts += [f"{run[0]}-{run[-1]}"] if len(run) > 2 else run
    text = ",".join(parts)
    return text if len(text) <= limit else text[: text.rfind(",", 0, limit - 1) + 1] + "…"


def task_list(numbers: Collection[int], limit: int = 200) -> str:
    return f"task{'s' * (len(numbers) != 1)} {ranges(numbers, limit)}"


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
    return run.state + f" ({run.reason})" * bool(run.reason) + f": {counts}"


def verdict_of(view: RunView) -> str:
    """Return a predicate for the combined branch."""
    count = sum(task.combined == "yes" for task in view.tasks)
    verdict = {"passed": "passes the check", None: "is unchecked"}.get(view.summary.combined.check, "FAILS the check")
    return f"has {count} of {counted(len(view.tasks), 'task')}, and {verdict}"


def changed_lines(patch: str) -> list[str]:
    """Return the name of each file in a patch, with its added and removed lines."""
    found = re.findall(
        r"(?m)^diff --git .* \"?b/(.*?)\"?$|^(?!--- \"?(?:a/|/dev/null)|\+\+\+ \"?(?:b/|/dev/null))([-+].*)", patch
    )
    return [line or f"{name}:" for name, line in found]


def conversation_of(detail: TaskDetail) -> Iterator[tuple[str, str]]:
    """Yield a heading and the text of each answer and follow-up, in order."""
    for request, answer in itertools.zip_longest(["", *detail.follow_ups], detail.answers, fillvalue=""):
        yield "follow-up", request
        yield "answer", answer


def as_document(view: RunView, detail: TaskDetail | None = None) -> dict[str, Any]:
    """Return the output of `--json`."""
    run = view.summary
    document = {
        "run": run.name,
        "host": run.host,
        "base": run.base,
        "finished": run.state == "finished",
        "state": run.state,
        "reason": run.reason,
        "detail": view.detail,
        "agents": view.agents,
        "combined": run.combined,
        "check_can_fail": view.check_can_fail,
        "warnings": view.warnings,
        "usage": total_usage(view),
        "quota": view.quota,
        "tasks": view.tasks,
    }
    return dict(msgspec.to_builtins(document | (msgspec.structs.asdict(detail) if detail else {})))


def print_quoted(heading: str, text: str) -> None:
    if lines := quote(text):
        print(f"{heading}:", *lines, sep="\n")
