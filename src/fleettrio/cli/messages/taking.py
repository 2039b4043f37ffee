"""The work of `inbox --take` once its arguments are parsed, by either click or `cli.quick`."""

from __future__ import annotations

import time

from fleettrio.cli.common.body import file_lines, flush, quote_body, with_text
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.output import ProgressLine, echo, format_time, note, print_json
from fleettrio.cli.common.wait import reconnect
from fleettrio.client.errors import DaemonEnded
from fleettrio.errors import WAITING
from fleettrio.limits import MAX_POLL_S

TYPE_CHECKING = False
if TYPE_CHECKING:
    from fleettrio.client.link import Link
    from fleettrio.schema import InboxMessage, Pulled

MAX_TAKE = 200


def take_messages(
    client: Link, *, sender: str = "", limit: int | None = None, wait: float = 0.0, as_json: bool = False
) -> int:
    """Fetch and print messages, acknowledging them only after the output is flushed."""
    pulled, failures = _pull(client, sender, limit or 20, wait, as_json=as_json)
    if as_json:
        print_json({"messages": with_text(pulled.messages), "cursor": pulled.cursor, "failed": failures})
    else:
        for message in pulled.messages:
            _print_message(message)
    flush()
    for text in pulled.notes:
        note(one_line(text, 400))
    if pulled.messages:
        client.call("confirm", {"cursor": pulled.cursor})
        return 0
    if not as_json:
        nothing = "no message arrived in time" if wait else "no messages"
        note("no other messages" if pulled.failed or pulled.notes else nothing)
    return WAITING if wait else 0


def _pull(client: Link, sender: str, limit: int, wait: float, *, as_json: bool) -> tuple[Pulled, list[str]]:
    """Poll until the wait ends. Return the last response, and the notices of failed sends from all of them.

    Such a notice ends a wait for any message, but not one for a particular sender.
    """
    deadline = time.monotonic() + wait
    failures: list[str] = []
    with ProgressLine() as line:
        while True:
            remaining = max(0.0, deadline - time.monotonic())
            call_s = min(MAX_POLL_S, remaining)
            if remaining:
                line.show("waiting for a message (Ctrl-C to stop)")
            request = {"sender": sender, "limit": limit, "wait_s": call_s}
            try:
                pulled: Pulled = client.call("pull", request, call_s + 25.0)
            except DaemonEnded:
                if not remaining:
                    raise
                reconnect(client, line, deadline)
                continue
            failures += pulled.failed
            goes_on = bool(sender and remaining) if pulled.failed else remaining > MAX_POLL_S
            is_done = bool(pulled.messages) or not goes_on
            if pulled.failed and not (as_json and is_done):
                line.clear()
                _print_failures(pulled.failed, as_json=as_json)
            if is_done:
                return pulled, failures


def _print_failures(failures: list[str], *, as_json: bool) -> None:
    """Print the notices at once: the daemon reports each only once, and the wait may be interrupted."""
    for failed in failures:
        text = f"not delivered: {one_line(failed, 300)}"
        if as_json:
            note(text)
        else:
            echo(text, indent="  ")
    flush()


def _print_message(message: InboxMessage) -> None:
    """Print a received message. Every body line is prefixed, so that it cannot imitate a header."""
    kind = {"SEND": message.intent, "ASK": "question"}.get(message.kind, message.kind.lower())
    labels = [kind, message.short]
    if message.re is not None:
        labels.append(f"re {message.re[-8:]}")
    if message.auto:
        labels.append("automatic reply")
    if message.repeat:
        labels.append("possible redelivery")
    echo(one_line(f"{message.sender} · {format_time(message.ts)} · {' · '.join(labels)}", 200), indent="  ")
    if message.foreign_operator:
        from fleettrio.transports.text.frame import FOREIGN_OPERATOR

        print(FOREIGN_OPERATOR)
    if message.stale:
        echo(f"stale: {one_line(message.stale, 400)}", indent="  ")
    print(quote_body(message.body, message.short))
    for line in file_lines(message.files, message.short):
        echo(line, indent="  ")
    if message.wants_reply:
        print(f"to reply: fleettrio reply {message.short} 'TEXT'")
    if message.kind == "ASK":
        print(f"to answer: fleettrio answer {message.short} 'TEXT' (open until {format_time(message.expires_at)})")
    print()
