"""The `trace` method: collect related messages and journal entries from every host in the fleet.

Local rows come from the store, and other hosts are queried through `core.control.trace`. Remote rows are untrusted, and
malformed ones are skipped. The operator sees the whole trace. An agent sees the messages that it sent or received, and
a count of the others.

Entries are merged into one timeline by these rules:

1. Each host's entries keep their order.
2. A message appears on its sender's host before any other host, and a reply follows the message that it answers.
3. The relays of a message appear in the order of its route and, unless it is a broadcast, before its recipient.
4. The sender's record of a receipt follows the arrival, except for a broadcast.
5. Otherwise timestamps decide, corrected by each host's estimated clock offset.
"""

import dataclasses
import heapq
import itertools
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from fleettrio import schema
from fleettrio.core.control.trace import MAX_ROUTE_LENGTH
from fleettrio.core.gateway import Gateway
from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import TraceCollected
from fleettrio.core.model.envelopes import gateway_of
from fleettrio.core.model.rows import InboxRow, InboxState, SentRow, SentState
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import identity_of
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.daemon.views.addresses import restore_names
from fleettrio.daemon.views.broadcast import group_name
from fleettrio.daemon.views.lookup import FIND_ID, Lookup
from fleettrio.daemon.views.messages import Viewer, inbox_view, sent_view
from fleettrio.daemon.views.status_text import remote_inbox_status_text
from fleettrio.errors import FAILED
from fleettrio.ids import Gid, HostId, Leaf, MsgId, TraceId, WallMs
from fleettrio.schema import JournalLine, MessageView
from fleettrio.wire.gids import is_gid, is_msg_id, is_name
from fleettrio.wire.kinds import Kind

_MAX_FIELD = 200
_RECEIPT_STATES = (SentState.HELD, SentState.INJECTED, SentState.UNCONFIRMED, SentState.DRAINED)

MAX_JOURNAL_LINES = 1_000


def to_local_clock(view: MessageView, offsets: Mapping[str, int]) -> MessageView:
    """Convert a view's timestamps to the local clock. `offsets` gives how far each host's clock is ahead, in ms."""
    sender_offset, reporter_offset = offsets.get(_host(view.sender), 0), offsets.get(view.host, 0)
    return msgspec.structs.replace(
        view, ts=view.ts - sender_offset, expires_at=view.expires_at - sender_offset, at=view.at - reporter_offset
    )


def ordered_messages(views: Sequence[MessageView]) -> list[MessageView]:
    """Sort messages so that replies follow their originals and the sender's view precedes the recipient's."""
    at = {view.msg_id: view.ts for view in views}
    causes = [(view.re, view.msg_id) for view in views if view.re in at and view.re != view.msg_id]
    position = {msg_id: number for number, msg_id in enumerate(_ordered(at, causes))}
    return sorted(views, key=lambda v: (position[v.msg_id], v.direction != "out", not v.is_head))


def ordered_lines(lines: Sequence[JournalLine], views: Sequence[MessageView]) -> list[JournalLine]:
    """Merge the journal entries of all hosts. Each host's entries must already be in order."""
    origin = {view.msg_id: _host(view.sender) for view in views}
    causes, last, first = list[tuple[int, int]](), dict[str, int](), dict[tuple[str, str], int]()
    for number, line in enumerate(lines):
        if line.host in last:
            causes.append((last[line.host], number))
        last[line.host] = number
        if line.msg_id:
            first.setdefault((line.msg_id, line.host), number)
    for (msg_id, host), number in first.items():
        sent = first.get((msg_id, origin.get(msg_id, "")))
        if sent is not None and origin[msg_id] != host:
            causes.append((sent, number))
    arrivals = _arrivals(lines, views)
    causes += [*_relay_causes(lines, arrivals), *_receipt_causes(lines, arrivals)]
    return [lines[number] for number in _ordered({n: line.at for n, line in enumerate(lines)}, causes)]


def _arrivals(lines: Sequence[JournalLine], views: Sequence[MessageView]) -> dict[str, int]:
    """Return the index into `lines` of each message's first entry on its recipient's host. Broadcasts are omitted."""
    broadcasts = {view.msg_id for view in views if view.kind == Kind.BROADCAST}
    recipients = {view.msg_id: view.host for view in views if view.direction == "in" and view.msg_id not in broadcasts}
    arrivals: dict[str, int] = {}
    for number, line in enumerate(lines):
        if line.host == recipients.get(line.msg_id) and line.what != "relayed":
            arrivals.setdefault(line.msg_id, number)
    return arrivals


def _relay_causes(lines: Sequence[JournalLine], arrivals: Mapping[str, int]) -> Iterator[tuple[int, int]]:
    """Yield pairs of indexes that chain each message's relays and its arrival, skipping relays that did not respond."""
    hops: dict[tuple[str, str], dict[int, int]] = {}
    furthest: dict[str, tuple[int, int]] = {}
    for number, line in enumerate(lines):
        route = line.detail.split(" > ")
        if line.what == "relayed" and line.reason in route:
            crossed = route.index(line.reason) + 1
            hops.setdefault((line.msg_id, line.detail), {}).setdefault(crossed, number)
            rank = (len(route) - crossed, number)
            furthest[line.msg_id] = min(rank, furthest.get(line.msg_id, rank))
    for by_position in hops.values():
        yield from itertools.pairwise(number for _, number in sorted(by_position.items()))
    for msg_id, (_, number) in furthest.items():
        if msg_id in arrivals and lines[number].host != lines[arrivals[msg_id]].host:
            yield number, arrivals[msg_id]


def _receipt_causes(lines: Sequence[JournalLine], arrivals: Mapping[str, int]) -> Iterator[tuple[int, int]]:
    """Yield pairs of indexes that put each message's arrival before the sender's receipts.

    Timestamps alone would not, because the latency of a long link distorts the estimated clock offset.
    """
    for number, line in enumerate(lines):
        arrival = arrivals.get(line.msg_id)
        if arrival is not None and line.host != lines[arrival].host and line.what in _RECEIPT_STATES:
            yield arrival, number


def _ordered[K: Hashable](at: Mapping[K, int], causes: Iterable[tuple[K, K]]) -> list[K]:
    """Sort keys by time, keeping each effect after its causes. A cycle is broken at the earliest remaining key."""
    after: dict[K, list[K]] = {}
    open_causes = dict.fromkeys(at, 0)
    for cause, effect in causes:
        after.setdefault(cause, []).append(effect)
        open_causes[effect] += 1
    given = {key: number for number, key in enumerate(at)}
    ready = [(at[key], given[key], key) for key, number in open_causes.items() if not number]
    heapq.heapify(ready)
    done: dict[K, None] = {}
    while len(done) < len(at):
        if not ready:
            rest = min((key for key in at if key not in done), key=lambda key: (at[key], given[key]))
            heapq.heappush(ready, (at[rest], given[rest], rest))
        _, _, key = heapq.heappop(ready)
        if key in done:
            continue
        done[key] = None
        for effect in after.get(key, ()):
            open_causes[effect] -= 1
            if not open_causes[effect] and effect not in done:
                heapq.heappush(ready, (at[effect], given[effect], effect))
    return list(done)


def _host(address: str) -> str:
    return address.rpartition("@")[2]


def parse_remote_rows(
    rows: Sequence[Mapping[str, Any]], host: HostId, trace_id: TraceId, gateway: Gateway, now: WallMs, tools: bool
) -> tuple[list[MessageView], list[JournalLine]]:
    """Parse the trace response of `host` into message views and journal entries, without correcting clocks."""
    views, lines = [], []
    for fields in rows:
        row = _RemoteRow(fields, host, trace_id, gateway, now)
        if fields.get("row") == "step":
            lines.append(row.line())
        elif (view := row.view(tools)) is not None:
            views.append(view)
    return views, lines


class _RemoteRow:
    """One untrusted row of another host's trace response."""

    def __init__(
        self, fields: Mapping[str, Any], host: HostId, trace_id: TraceId, gateway: Gateway, now: WallMs
    ) -> None:
        self._fields = fields
        self._host = host
        self._trace_id = trace_id
        self._gateway = gateway
        self._now = now

    def _text(self, name: str, limit: int = _MAX_FIELD) -> str:
        value = self._fields.get(name, "")
        return value[:limit] if isinstance(value, str) else ""

    def _number(self, name: str) -> int:
        value = self._fields.get(name, 0)
        return value if type(value) is int and value >= 0 else 0

    def line(self) -> JournalLine:
        gid = self._text("gid")
        name = self._text("name")
        return JournalLine(
            at=self._number("at"),
            what=self._text("what"),
            msg_id=self._text("msgId"),
            gid=gid,
            trace_id=self._trace_id,
            peer=self._text("peer"),
            reason=self._text("reason"),
            detail=self._text("detail", MAX_ROUTE_LENGTH),
            host=self._host,
            who=self._roster_address(gid, "") or (f"{name}@{self._host}" if is_name(name) else ""),
            ms=self._number("ms"),
        )

    def view(self, tools: bool) -> MessageView | None:
        if not (is_msg_id(self._text("msgId")) and is_gid(self._text("gid")) and is_gid(self._text("sender"))):
            return None
        try:
            view = self._sent(tools) if self._fields.get("row") == "out" else self._received(tools)
        except ValueError:  # a state added in a later version
            return None
        return msgspec.structs.replace(view, host=self._host)

    def _sent(self, tools: bool) -> MessageView:
        row = SentRow(
            **self._common(),
            to_host=HostId(self._text("toHost")),
            leaf=Leaf(b""),
            header=b"",
            state=SentState(self._text("state")),
            answered_by=MsgId(self._text("answeredBy")) or None,
            late=self._fields.get("late") is True,
        )
        view = sent_view(row, self._gateway, self._now, tools=tools)
        sender = self._roster_address(row.sender, self._host) or self._reported_address() or view.sender
        sentence = f"sent to {group_name(row.to)}; {self._host} has the totals" if row.is_head else view.sentence
        return msgspec.structs.replace(view, sender=sender, sentence=sentence, size=self._number("size"))

    def _received(self, tools: bool) -> MessageView:
        row = InboxRow(
            **self._common(),
            leaf=Leaf(b""),
            state=InboxState(self._text("state")),
            from_host=HostId(self._text("fromHost")),
            arrived_at=WallMs(self._number("arrivedAt")),
            seq=0,
            size=self._number("size"),
            held=self._text("held"),
        )
        view = inbox_view(row, self._gateway, self._now, tools=tools)
        recipient = (
            self._roster_address(row.gid, self._host) or self._reported_address() or f"{row.gid[:8]}@{self._host}"
        )
        sentence = remote_inbox_status_text(row, recipient, self._host, self._gateway, self._now, tools=tools)
        reason = row.reason or (row.held if row.state is InboxState.WAITING else "")
        return msgspec.structs.replace(view, recipient=recipient, sentence=sentence, reason=reason, detail=row.detail)

    def _common(self) -> dict[str, Any]:
        return {
            "msg_id": MsgId(self._text("msgId")),
            "gid": Gid(self._text("gid")),
            "sender": Gid(self._text("sender")),
            "kind": self._text("kind"),
            "trace_id": self._trace_id,
            "ts": WallMs(self._number("ts")),
            "expires_at": WallMs(self._number("expiresAt")),
            "at": WallMs(self._number("at")),
            "reason": self._text("reason"),
            "detail": self._text("detail"),
            "via": self._text("via"),
            "re": MsgId(self._text("re")) or None,
            "to": self._text("to"),
            "about": self._text("about"),
        }

    def _reported_address(self) -> str:
        """Return the address in the row, if it is on the reporting host. A host may only name its own entities."""
        name, _, host = self._text("name").partition("@")
        return f"{name}@{host}" if is_name(name) and host == self._host else ""

    def _roster_address(self, gid: str, host: str) -> str:
        if host and gid == gateway_of(self._gateway.settings.me.fleet_id, HostId(host)):
            return host  # the daemon itself, which receives control requests
        known = self._gateway.roster.knows(Gid(gid))
        return self._gateway.roster.address(Gid(gid), HostId(host)) if known else ""


@dataclasses.dataclass(slots=True)
class _Trace:
    """The trace data collected from all hosts that responded."""

    messages: list[schema.MessageView]
    journal: list[schema.JournalLine]
    silent: list[str] = dataclasses.field(default_factory=list)
    cut: list[str] = dataclasses.field(default_factory=list)

    def restrict_to(self, gid: Gid) -> int:
        """Keep only the messages that `gid` sent or received, and return how many were removed."""
        all_ids = {view.msg_id for view in self.messages}
        self.messages = [view for view in self.messages if gid in (view.gid, view.sender_gid)]
        ids = {view.msg_id for view in self.messages}
        self.journal = [line for line in self.journal if line.msg_id in ids]
        return len(all_ids - ids)


class TraceMethods:
    """The handler for `trace`."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._store = executor.store
        self._lookup = Lookup(executor)
        self._viewer = Viewer(executor, self._lookup)

    def methods(self) -> dict[str, Handler]:
        return {"trace": self.trace}

    async def trace(self, params: schema.Trace, caller: Caller, connection: Connection) -> schema.Traced:
        gid = identity_of(caller)
        trace_id = await self._lookup.trace_id(params.id, gid)
        trace = await self._load_local(trace_id, caller)
        if not params.local:
            await self._add_remote(trace_id, connection, trace, caller.uses_tools)
        others = 0 if caller.is_operator else trace.restrict_to(gid)
        if not (trace.messages or trace.journal or others):
            text = f"trace {trace_id} was not found"
            raise CallError(FAILED, "no-such-trace", text, *FIND_ID)
        await restore_names(self._executor, trace.messages)
        messages = ordered_messages(trace.messages)
        lines = ordered_lines(trace.journal, messages)
        bridged = [host for host in trace.silent if host in self._gateway.roster.bridged]
        return schema.Traced(trace_id, messages, lines, trace.silent, others, trace.cut, bridged)

    async def _load_local(self, trace_id: TraceId, caller: Caller) -> _Trace:
        (inbox, sent), tools = await self._store.by_trace(trace_id), caller.uses_tools
        sent = [row for row in sent if not row.is_unassigned or caller.is_operator or row.sender == caller.gid]
        views = await self._viewer.sent(sent, tools=tools) + await self._viewer.received(inbox, tools=tools)
        journal = await self._store.journal(trace_id=trace_id, limit=MAX_JOURNAL_LINES)
        return _Trace(views, self._viewer.lines(journal))

    async def _add_remote(self, trace_id: TraceId, connection: Connection, trace: _Trace, tools: bool) -> None:
        """Add the rows of the other hosts, and record which hosts did not respond in time."""
        event = ask.TraceRequested(NEW_CALL, trace_id)
        collected = await self._executor.request(event, TraceCollected, session=connection.session)
        trace.silent = [*collected.unresponsive]
        now = self._executor.clock.now().wall
        peers = self._gateway.roster.peers
        offsets = {host: peers[host].offset_ms for host in collected.answers if host in peers}
        for host, (rows, is_cut) in sorted(collected.answers.items()):
            views, lines = parse_remote_rows(rows, host, trace_id, self._gateway, now, tools)
            trace.messages += views
            trace.journal += [msgspec.structs.replace(line, at=line.at - offsets.get(host, 0)) for line in lines]
            trace.cut += [host] if is_cut else []
        trace.messages = [
            to_local_clock(view, {str(host): ms for host, ms in offsets.items()}) for view in trace.messages
        ]
