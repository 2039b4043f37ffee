"""`fleettrio history`: print or search the text of sent and received messages."""

import heapq
import math
import time
from collections.abc import Sequence

import click
import msgspec

from fleettrio.cli.common.body import file_lines, flush
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.options import json_option, not_blank, since_ms
from fleettrio.cli.common.output import ProgressLine, echo, format_time, note, print_json, warn
from fleettrio.cli.common.wait import reconnect
from fleettrio.client.connection import Client
from fleettrio.client.errors import CallFailed, DaemonEnded
from fleettrio.client.on_host import call_on
from fleettrio.ids import MsgId, short_id
from fleettrio.schema import Empty
from fleettrio.schema.history import MAX_LIMIT, History, HistoryMessage, HistoryResult
from fleettrio.states import state_word
from fleettrio.transports.text.sanitise import BODY_MARK, clean, one_line

_DEFAULT_LIMIT = 50
_PART_LIMIT = 280
_FOLLOW_S = 1.0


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
    "--since", metavar="WHEN", callback=since_ms, help="Only messages since then (2h, 9:00, yesterday, 2031-05-17)."
)
@click.option("--trace", metavar="ID", callback=not_blank, help="Only the conversation with this trace or message id.")
@click.option(
    "--limit",
    type=click.IntRange(min=0),
    metavar="N",
    help=f"Print the newest N messages; 0 prints all. Default: all with --since or --trace, else {_DEFAULT_LIMIT}.",
)
@click.option("-f", "--follow", is_flag=True, help="Keep printing new messages; with --json, one on each line.")
@json_option
def history(
    agent: str, search: str, since: int | None, trace: str, limit: int | None, follow: bool, as_json: bool
) -> int:
    """Read or search past conversations.

    Prints sent and received messages in full, oldest first, with each line of text quoted. With AGENT, prints only the
    messages from or to that agent. An agent sees its own messages, and you see all of this host's. Nothing is fetched
    or acknowledged. For an agent of a host that you manage, you also see the messages that only its host has.

    Search words are plain text, and are also found inside longer words and in the names of attachments. Put quotes
    around a phrase: --search '"flaky login"'. Text is kept for `[store] retention_days`.
    """
    if limit is None:
        limit = 0 if trace or since is not None else _DEFAULT_LIMIT
    with connect() as client:
        reader = _Reader(client, History(agent=agent, search=search, trace=trace, since=since or 0))
        result = reader.read(limit)
        if as_json and not follow:
            print_json(result)
            return 0
        if result.more:
            note("older messages are not shown; use --limit 0 to see all")
        if not result.messages and not follow:
            note("no matching messages" if agent or search or trace or since else "no messages")
        messages, is_first = result.messages, True
        while True:
            for message in messages:
                if as_json:
                    print(msgspec.json.encode(message).decode())
                else:
                    _print(message, is_first=is_first)
                is_first = False
            if not follow:
                return 0
            flush()
            time.sleep(_FOLLOW_S)
            try:
                messages = reader.read().messages
            except DaemonEnded:
                reconnect(client, ProgressLine(), math.inf)
                messages = []


class _Reader:
    """Reads this host's history and, for another host's agent, that host's too."""

    def __init__(self, client: Client, request: History) -> None:
        self._client = client
        self._request = request
        self._host = "" if request.trace == "@last" else _host_of(request.agent, client)  # each host has its own last
        self._is_reached = True
        self._newest = {"": 0, self._host: 0}
        """How far each host's history has been read. This host's name is empty."""
        self._known: set[str] = set()

    def read(self, limit: int = 0) -> HistoryResult:
        """Return the newest `limit` of the messages that no earlier call has returned. 0 means all."""
        local, remote = self._fetch_both(limit)
        messages = [each for each in _merge(local.messages, remote.messages) if each.msg_id not in self._known]
        self._known.update(message.msg_id for message in messages)
        self._newest[""] = max(self._newest[""], local.newest)
        self._newest[self._host] = max(self._newest[self._host], remote.newest)
        more = local.more or remote.more or 0 < limit < len(messages)
        return HistoryResult(messages[-limit:], more, local.before, newest=local.newest)

    def _fetch_both(self, limit: int) -> tuple[HistoryResult, HistoryResult]:
        remote, local_error = HistoryResult([], more=False), None
        try:
            local = self._fetch("", limit)
        except CallFailed as error:  # only the other host may know the agent or the trace
            if not self._host or error.reason not in ("no-such-recipient", "no-such-message"):
                raise
            local, local_error = remote, error
        if self._host:
            try:
                remote, self._is_reached = self._fetch(self._host, limit), True
            except CallFailed as error:
                if local_error:
                    raise local_error from None
                if self._is_reached:
                    warn(one_line(f"showing only the messages that this host sent or received: {error}", 400))
                self._is_reached = False
        return local, remote

    def _fetch(self, host: str, limit: int) -> HistoryResult:
        """Fetch pages, from the newest back, until there are `limit` messages."""
        messages: list[HistoryMessage] = []
        before = newest = 0
        while True:
            size = min(MAX_LIMIT, limit - len(messages) if limit else MAX_LIMIT)
            request = msgspec.structs.replace(self._request, limit=size, before=before, after=self._newest[host])
            page: HistoryResult = call_on(self._client, host, "history", request)
            messages[:0], before, newest = page.messages, page.before, newest or page.newest
            if not page.more or 0 < limit <= len(messages):
                return HistoryResult(messages, page.more, before, newest=newest)


def _host_of(agent: str, client: Client) -> str:
    """Return the other host on which the operator's `agent` is, if there is one."""
    if not agent or not client.welcome.is_person:
        return ""
    hosts = {agent.partition("@")[2]}
    if "@" not in agent:
        hosts = {each.host for each in client.call("list", Empty()).agents if agent in (each.name, each.gid)}
    return hosts.pop() if len(hosts) == 1 and client.welcome.host not in hosts else ""


def _merge(local: Sequence[HistoryMessage], remote: Sequence[HistoryMessage]) -> list[HistoryMessage]:
    """Keep the other host's order, and this host's record of a message that both have."""
    own = {message.msg_id: message for message in local} if remote else {}
    shared = [own.pop(message.msg_id, message) for message in remote]
    return [*heapq.merge(own.values(), shared, key=lambda message: message.ts)] if remote else [*local]


def _print(message: HistoryMessage, *, is_first: bool) -> None:
    """Print a heading and the quoted text of a message. No text can imitate a heading, which is never quoted."""
    parts = [f"{message.sender} -> {message.to}", message.short]
    if message.re:
        parts.append(f"{message.kind.lower()} to {short_id(MsgId(message.re))}")
    elif message.kind != "SEND":
        parts.append(message.kind.lower())
    parts.append(state_word(message.state, message.reason))
    heading = " · ".join(one_line(part, _PART_LIMIT) for part in parts)
    if not is_first:
        print()
    print(f"{format_time(message.ts)} {heading}")
    print(BODY_MARK + clean(message.text).replace("\n", "\n" + BODY_MARK))
    for line in file_lines(message.files, message.short):
        echo(line, indent="  ")
