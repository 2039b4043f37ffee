"""`fleettrio status --since`: every task of a period, with its outcome."""

import functools
from collections import Counter

from fleettrio._util.durations import format_duration
from fleettrio._util.phrases import counted
from fleettrio.cli.common.output import echo, format_time
from fleettrio.client.connection import Client
from fleettrio.ids import short_id
from fleettrio.schema.attention import Report, ShowReport, TaskReport
from fleettrio.transports.text.sanitise import one_line

_WORDS = {"pending": "queued", "delivered": "open"}
_LINE = 300
_PAGE = 500
_cell = functools.lru_cache(functools.partial(one_line, limit=_LINE))
"""Most tasks have the minute, the agent and the outcome of another."""


def fetch_report(client: Client, since: int) -> Report:
    """Fetch all pages. A host that missed any of them is listed as unreached."""
    pages: list[Report] = [client.call("report", ShowReport(since, limit=_PAGE))]
    while pages[-1].after:
        pages.append(client.call("report", ShowReport(since, pages[-1].after, _PAGE)))
    unreached = {item.host: item for page in pages for item in page.unreached}
    return Report([task for page in pages for task in page.tasks], unreached=[*unreached.values()])


def print_report(report: Report, since: int, here: str) -> None:
    for task in report.tasks:
        _print_task(task, here)
    counts = ", ".join(f"{count} {word}" for word, count in Counter(map(_word, report.tasks)).most_common())
    total = ("at least " if report.unreached else "") + counted(len(report.tasks), "task")
    if report.tasks:
        print()
    echo(f"{total} since {format_time(since)}" + (counts and f": {counts}"), indent="  ")
    for item in report.unreached:
        echo(f"{item.text}: {item.command}", indent="  ")


def _word(task: TaskReport) -> str:
    return "blocked" if task.is_blocked else one_line(_WORDS.get(task.outcome, task.outcome), 20)


def _print_task(task: TaskReport, here: str) -> None:
    def reference(msg_id: str) -> str:
        return short_id(msg_id) if task.host == here else f"{short_id(msg_id)}@{task.host}"

    parts = [reference(task.msg_id), format_time(task.sent_at), task.agent, _word(task)]
    if task.duration_ms is not None:
        parts.append(format_duration(task.duration_ms / 1000))
    print("  ".join(map(_cell, parts)))
    print(f"  task: {one_line(task.request, 72)}")
    if task.answered_by:
        label = f"  answer {one_line(reference(task.answered_by), _LINE)}: "
        echo(label + (one_line(task.answer, _LINE) or "(no text is stored)"), indent="    ")
    elif cause := ": ".join(filter(None, (task.reason, task.detail))):
        echo(f"  reason: {one_line(cause, _LINE)}", indent="    ")
