"""`fleettrio history`: print or search the text of sent and received messages."""

from __future__ import annotations

import time
from collections.abc import Sequence

import click
import msgspec

from fleettrio.cli.common.body import file_lines
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.options import json_option, not_blank
from fleettrio.cli.common.output import echo, format_time, note, print_json, warn
from fleettrio.cli.common.times import parse_since
from fleettrio.client.connection import Client
from fleettrio.ids import MsgId, short_id
from fleettrio.schema.history import MAX_LIMIT, History, HistoryMessage, HistoryResult
from fleettrio.states import state_word
from fleettrio.transports.text.sanitise import BODY_MARK, clean, one_line

__all__ = ("history",)

_DEFAULT_LIMIT = 50
_PART_LIMIT = 280


def _since_ms(_ctx: click.Context, _param: click.Parameter, value: str | None) -> int | None:
    if value is None:
        return None
    try:
        reading = parse_since(value, time.time())
    except ValueError as problem:
        raise click.BadParameter(str(problem)) from None
    if reading.warning:
        warn(f"--since: {reading.warning}")
    return max(0, int(reading.seconds * 1000))


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio history reviewer@beta --since 2h\n"
    "  fleettrio history --search 'flaky login'\n"
    "  fleettrio history --trace 9f31c2d4 --json"
)
@click.argument("agent", required=False, callback=not_blank)
@click.option(
    "--search", metavar="WORDS", callback=not_blank, help="Only messages that contain all these words, in any case."
)
@click.option(
    "--since", metavar="WHEN", callback=_since_ms, help="Only messages since then (2h, 9:00, yesterday, 2031-05-17)."
)
@click.option("--trace", metavar="ID", callback=not_blank, help="Only the conversation with this trace or message id.")
@click.option(
    "--limit",
    type=click.IntRange(min=0),
    metavar="N",
    help=f"Print the newest N messages; 0 prints all. Default: all with --since or --trace, else {_DEFAULT_LIMIT}.",
)
@json_option
def history(agent: str, search: str, since: int | None, trace: str, limit: int | None, as_json: bool) -> int:
    """Read or search past conversations.

    Prints sent and received messages in full, oldest first, with each line of text quoted. With AGENT, prints only the
    messages from or to that agent. An agent sees its own messages, and you see all of this host's. Nothing is fetched
    or acknowledged.

    Search words are plain text, and are also found inside longer words and in the names of attachments. Text is kept
    for `[store] retention_days`.
    """
    if limit is None:
        limit = 0 if trace or since is not None else _DEFAULT_LIMIT
    with connect() as client:
        result = _fetch(client, History(agent=agent, search=search, trace=trace, since=since or 0), limit)
    if as_json:
        print_json(result)
        return 0
    if result.more:
        note("older messages are not shown; use --limit 0 to see all")
    if not result.messages:
        note("no matching messages" if agent or search or trace or since else "no messages")
    _print(result.messages)
    return 0


def _fetch(client: Client, request: History, limit: int) -> HistoryResult:
    """Fetch pages, from the newest back, until there are `limit` messages. 0 means all."""
    messages: list[HistoryMessage] = []
    before = 0
    while True:
        size = min(MAX_LIMIT, limit - len(messages) if limit else MAX_LIMIT)
        page: HistoryResult = client.call("history", msgspec.structs.replace(request, limit=size, before=before))
        messages[:0], before = page.messages, page.before
        if not page.more or len(messages) == limit:
            return HistoryResult(messages, page.more, before)


def _print(messages: Sequence[HistoryMessage]) -> None:
    """Print a heading and the quoted text of each message. No text can imitate a heading, which is never quoted."""
    for number, message in enumerate(messages):
        parts = [f"{message.sender} -> {message.to}", message.short]
        if message.re:
            parts.append(f"{message.kind.lower()} to {short_id(MsgId(message.re))}")
        elif message.kind != "SEND":
            parts.append(message.kind.lower())
        parts.append(state_word(message.state, message.reason))
        heading = " · ".join(one_line(part, _PART_LIMIT) for part in parts)
        print("\n" * bool(number) + f"{format_time(message.ts)} {heading}")
        print(BODY_MARK + clean(message.text).replace("\n", "\n" + BODY_MARK))
        for line in file_lines(message.files, message.short):
            echo(line, indent="  ")
