"""`peek --follow`: poll an agent, and redraw the report on a terminal or print its changes to a pipe."""

import contextlib
import difflib
import sys
import time
from collections.abc import Generator, Iterable

import msgspec
from msgspec.structs import replace

from fleettrio.cli.agents.peek_view import Sections, format_peeked
from fleettrio.cli.common.connect import connect_in_background
from fleettrio.cli.common.display import BODY_MARK, one_line
from fleettrio.cli.common.output import note, write_json
from fleettrio.cli.common.streams import sleep_while_read
from fleettrio.client.errors import CallFailed, ConnectionLost, DaemonMissing
from fleettrio.errors import NO_BROKER
from fleettrio.schema.steering import Peek, Peeked

_STATE_FIELDS = ("status", "paused", "turn", "unavailable")
_POLL_S = 1.0


def follow_agent(request: Peek, *, as_json: bool) -> None:
    """Show the agent until Ctrl-C, the end of the output pipe or an error that waiting cannot fix."""
    with contextlib.suppress(KeyboardInterrupt), contextlib.closing(_poll(request)) as reports:
        if sys.stdout.isatty() and not as_json:
            _redraw(reports)
        else:
            _print_changes(reports, as_json=as_json)


def _poll(request: Peek) -> Generator[Peeked | str]:
    """Yield a report every second, or the reason why there is none for now."""
    has_connected = False
    while True:
        try:
            with connect_in_background(warns=not has_connected) as client:
                has_connected = True
                while True:
                    peeked: Peeked = client.call("peek", request)
                    request = replace(request, agent=peeked.agent)  # a bare name could come to mean another agent
                    yield peeked
                    sleep_while_read(_POLL_S)
        except (CallFailed, ConnectionLost, DaemonMissing) as problem:
            is_refusal = isinstance(problem, CallFailed) and problem.exit_code != NO_BROKER and problem.reason != "busy"
            if is_refusal or not has_connected:
                raise
            yield f"{one_line(str(problem), 300)}; still trying"
        sleep_while_read(_POLL_S)


def _redraw(reports: Iterable[Peeked | str]) -> None:
    from rich.live import Live
    from rich.text import Text

    sections, seen_at, printed = Sections([], [], [], [], []), "", list[str]()
    with Live(auto_refresh=False, redirect_stdout=False, redirect_stderr=False) as live:
        for report in reports:
            if isinstance(report, Peeked):
                sections, seen_at, notice = format_peeked(report), time.strftime("%H:%M:%S"), []
            else:
                notice = [report, f"last report, from {seen_at}:"] if seen_at else [report]
            console, output = live.console, list(sections.output)
            excess = len(Text("\n".join(notice + sections.lines())).wrap(console, console.width)) - console.height + 1
            while excess > 0 and output:  # drop the oldest output until the report fits
                excess -= len(Text(output.pop(0)).wrap(console, console.width))
            dialog = sections.dialog
            if excess > 0 and dialog:  # a redrawn report is cropped, whereas printed lines can be scrolled
                if dialog != printed:
                    console.print(Text("\n".join(printed := dialog)), soft_wrap=True)
                dialog = [f"{dialog[0]} see above", *(line for line in dialog[1:] if not line.startswith(BODY_MARK))]
            lines = notice + Sections(sections.state, sections.task, sections.queue, output, dialog).lines()
            live.update(Text("\n".join(lines)), refresh=True)


def _print_changes(reports: Iterable[Peeked | str], *, as_json: bool) -> None:
    last: Peeked | None = None
    problem = ""
    for report in reports:
        if isinstance(report, str):
            if report != problem:
                note(problem := report)
            continue
        if problem:
            note(f"{one_line(report.agent, 140)} is reachable again")
            problem = ""
        if last is None or _without_times(report) != _without_times(last):
            if as_json:
                write_json(msgspec.json.encode(report))
            else:
                for line in _changed_lines(last, report) if last else format_peeked(report).lines():
                    print(line)
        last = report


def _changed_lines(old: Peeked, new: Peeked) -> list[str]:
    """Return the sections that differ, and of the output only its new lines."""
    before, after = format_peeked(_without_times(old)), format_peeked(new)
    old, new = _without_times(old), _without_times(new)
    edits = difflib.SequenceMatcher(a=before.output, b=after.output, autojunk=False).get_opcodes()
    lines = []
    if any(getattr(old, name) != getattr(new, name) for name in _STATE_FIELDS):
        lines += after.state
    if (old.task, old.waiting) != (new.task, new.waiting):
        lines += after.task
    if (old.queued, old.queue) != (new.queued, new.queue):
        lines += after.queue or ["queued: 0"]
    lines += (line for edit, _, _, start, end in edits if edit != "equal" for line in after.output[start:end])
    if before.dialog != after.dialog:
        lines += after.dialog
    return lines


def _without_times(peeked: Peeked) -> Peeked:
    """Clear the times, which vary with the estimate of the other host's clock."""
    task = peeked.task and replace(peeked.task, since=0)
    queue, waiting = ([replace(each, since=0) for each in tasks] for tasks in (peeked.queue, peeked.waiting))
    return replace(peeked, since=0, active_at=0, task=task, queue=queue, waiting=waiting)
