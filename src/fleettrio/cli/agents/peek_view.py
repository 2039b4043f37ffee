"""Format what `peek` reports about an agent. All of it comes from the agent's host, so it is sanitised again here."""

from __future__ import annotations

import sys
import time

from fleettrio._util.durations import format_duration
from fleettrio.cli.common.body import quote_body
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.fleet_view import format_outage, format_place
from fleettrio.cli.common.output import print_json, width

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from fleettrio.client.link import Link
    from fleettrio.schema.steering import DialogView, Peeked, TaskView

_TASK_LINES = 6
_QUEUE_LINES = 5


class Sections:
    """The lines of each part of the report, in display order. The dialog is last, so that it never scrolls away."""

    def __init__(
        self, state: list[str], task: list[str], queue: list[str], output: list[str], dialog: list[str]
    ) -> None:
        self.state, self.task, self.queue, self.output, self.dialog = state, task, queue, output, dialog

    def lines(self) -> list[str]:
        output = ["output:", *self.output] if self.output else []
        return [*self.state, *self.task, *self.queue, *output, *self.dialog]


def show_agent(connect: Callable[..., Link], agent: str, *, lines: int = 40, as_json: bool = False) -> int:
    """Print one report about an agent."""
    params = {"agent": agent, "lines": lines, "displayed": sys.stdout.isatty()}
    with connect() as client:
        peeked: Peeked = client.call("peek", params)
    if as_json:
        print_json(peeked)
    else:
        print("\n".join(format_peeked(peeked).lines()))
    return 0


def format_peeked(peeked: Peeked) -> Sections:
    """Format the agent's state, task, queue, output and dialog."""
    paused = f", paused by {peeked.paused}" if peeked.paused else ""
    state = [one_line(f"{peeked.agent}: {peeked.status} for {_age(peeked.since)}{paused}", 200)]
    if peeked.active_at and (peeked.task or peeked.turn):
        state.append(f"  last activity {_age(peeked.active_at)} ago")
    if peeked.project:
        state.append(f"  in {one_line(format_place(peeked.project, peeked.branch), 220)}")
    if peeked.unavailable:
        state += [f"  {line}" for line in format_outage(peeked.agent, peeked.unavailable)]
    elif peeked.turn and "interrupt" in peeked.may:
        state.append(f"  to interrupt: {command_line('interrupt', peeked.agent, '--turn', peeked.turn)}")
    tasks = [line for task in (peeked.task, *peeked.waiting) for line in _task(task)]
    return Sections(state, tasks, _queue(peeked), quote(peeked.output), _dialog(peeked))


def command_line(*arguments: str) -> str:
    """Return a `fleettrio` command that is safe to paste into a shell."""
    words = ["fleettrio", *(one_line(argument, 256) for argument in arguments)]
    if all(word.encode().translate(None, b"@-_.:").isalnum() for word in words):
        return " ".join(words)
    import shlex  # not for plain words: it loads `re`

    return shlex.join(words)


def decision_command(method: str, agent: str, dialog: DialogView) -> str:
    """Return the `approve` or `deny` command for exactly this request."""
    option = ["--incomplete"] if dialog.incomplete and method == "approve" else []
    return command_line(method, agent, "--request", dialog.request, *option)


def _task(task: TaskView | None) -> list[str]:
    if task is None:
        return []
    waits = [one_line(f"it waits for {task.waits_for}", 200)] if task.waits_for else []
    progress = ["its progress:", *_excerpt(task.progress, from_end=True)] if task.progress else []
    return [f"task {_label(task)}:", *_excerpt(task.text), *waits, *progress]


def _excerpt(text: str, *, from_end: bool = False) -> list[str]:
    lines = quote(text)
    if len(lines) <= _TASK_LINES + 1:
        return lines
    more = f"  {len(lines) - _TASK_LINES} more lines; use --json to see them"
    return [more, *lines[-_TASK_LINES:]] if from_end else [*lines[:_TASK_LINES], more]


def _queue(peeked: Peeked) -> list[str]:
    shown = [f"  {one_line(f'{_label(task)}: {task.text}', width() - 2)}" for task in peeked.queue[:_QUEUE_LINES]]
    heading = f"queued: {peeked.queued}" + (f" (the first {len(shown)})" if 0 < len(shown) < peeked.queued else "")
    return [heading, *shown] if peeked.queued else []


def _dialog(peeked: Peeked) -> list[str]:
    if (dialog := peeked.dialog) is None:
        return []
    lines = ["asks for permission:" if dialog.request else "shows a dialog:", *quote(dialog.text)]
    if dialog.incomplete:
        lines.append("  INCOMPLETE: part of this request is not shown, but an approval covers all of it")
    elif not dialog.text:
        lines.append("  only its screen shows the dialog, and the output may lack part of it; --lines 200 shows more")
    if dialog.request and "approve" in peeked.may:
        commands = (decision_command(name, peeked.agent, dialog) for name in ("approve", "deny"))
        return [*lines, *(f"  {command}" for command in commands)]
    if dialog.request:
        lines.append("  this host lacks the `approve` grant to decide it")
    how = f": {command_line('peek', peeked.agent, '--terminal')}" if peeked.attach else ""
    return [*lines, f"  answer it in the agent's terminal on {one_line(peeked.agent.partition('@')[2], 40)}{how}"]


def _label(task: TaskView) -> str:
    return one_line(f"{task.short} from {task.sender}, {_age(task.since)} ago", 200)


def _age(since_ms: int) -> str:
    return format_duration(time.time() - since_ms / 1000)


def quote(text: str) -> list[str]:
    """Return the lines of a text, sanitised and marked."""
    return quote_body(text.rstrip()).split("\n") if text.strip() else []
