"""The method `trace`: everything that belongs together, over all hosts of the fleet.

What this host knows comes from its store; the others are asked (`core.control.trace`). A person sees all of it, an agent the
messages it is party to, and how many more there are.

What another host tells of a trace (`core.control.trace`), read as rows of our own.

Nothing in it is believed to be well formed. A row that is not what it must be is left
out: it is that host's to mend.

What several hosts tell of one flow, in one order: by cause where it is known, else by their clocks set right.

Rules:
1. What one host tells stays in its own order.
2. Nothing happens to a message elsewhere before its sender's host had it; no answer is before what it answers.
3. Beyond that the corrected clock decides, which is as good as what we know of that host's clock.
"""

from __future__ import annotations

import dataclasses
import heapq
from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import Any, TypeVar

import msgspec

from fleettrio import schema
from fleettrio.api.auth.callers import Caller
from fleettrio.api.server.listener import CallError, Connection, Handler
from fleettrio.api.server.permissions import identity_of
from fleettrio.api.server.results import result_of
from fleettrio.api.views.broadcast import group_name
from fleettrio.api.views.lookup import Lookup
from fleettrio.api.views.messages import Viewer, inbox_view, sent_view
from fleettrio.core.gateway import Gateway
from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import TraceCollected
from fleettrio.core.model.envelopes import gateway_of
from fleettrio.core.model.rows import InboxRow, InboxState, SentRow, SentState
from fleettrio.errors import FAILED, USAGE
from fleettrio.ids import Gid, HostId, Leaf, MsgId, TraceId, WallMs
from fleettrio.runtime.executor import Executor
from fleettrio.schema import JournalLine, MessageView
from fleettrio.wire.gids import is_gid, is_msg_id, is_name, is_trace_id

__all__ = ("TraceMethods", "ordered_lines", "ordered_messages", "read_told", "set_right")

K = TypeVar("K", bound=Hashable)

_LONGEST = 200

MOST_LINES = 1_000


def set_right(view: MessageView, offsets: Mapping[str, int]) -> MessageView:
    """The view with its times by this host's clock; `offsets`: ms by which each host's clock is ahead of it."""
    by_sender, by_teller = offsets.get(_host(view.sender), 0), offsets.get(view.host, 0)
    return msgspec.structs.replace(
        view, ts=view.ts - by_sender, expires_at=view.expires_at - by_sender, at=view.at - by_teller
    )


def ordered_messages(views: Sequence[MessageView]) -> list[MessageView]:
    """Each message after what it answers; of one message the sender's view first."""
    at = {view.msg_id: view.ts for view in views}
    causes = [(view.re, view.msg_id) for view in views if view.re in at and view.re != view.msg_id]
    place = {msg_id: number for number, msg_id in enumerate(_ordered(at, causes))}
    return sorted(views, key=lambda v: (place[v.msg_id], v.direction != "out", not v.is_head))


def ordered_lines(lines: Sequence[JournalLine], views: Iterable[MessageView]) -> list[JournalLine]:
    """The lines of all hosts; those of each host are given in its order."""
    home = {view.msg_id: _host(view.sender) for view in views}
    causes, last, first = list[tuple[int, int]](), dict[str, int](), dict[tuple[str, str], int]()
    for number, line in enumerate(lines):
        if line.host in last:
            causes.append((last[line.host], number))
        last[line.host] = number
        if line.msg_id:
            first.setdefault((line.msg_id, line.host), number)
    for (msg_id, host), number in first.items():
        sent = first.get((msg_id, home.get(msg_id, "")))
        if sent is not None and home[msg_id] != host:
            causes.append((sent, number))
    return [lines[number] for number in _ordered({n: line.at for n, line in enumerate(lines)}, causes)]


def _ordered(at: Mapping[K, int], causes: Iterable[tuple[K, K]]) -> list[K]:
    """The keys, earliest first, none before one of its causes. Causes that go round in a circle are not believed."""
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


def read_told(
    rows: Sequence[Mapping[str, Any]], host: HostId, trace_id: TraceId, gateway: Gateway, now: WallMs
) -> tuple[list[MessageView], list[JournalLine]]:
    """The messages and the journal lines in an answer of `host`, as it told them."""
    views, lines = [], []
    for told in rows:
        read = _Row(told, host, trace_id, gateway, now)
        if told.get("row") == "step":
            lines.append(read.line())
        elif (view := read.view()) is not None:
            views.append(view)
    return views, lines


class _Row:
    def __init__(self, told: Mapping[str, Any], host: HostId, trace_id: TraceId, gateway: Gateway, now: WallMs) -> None:
        self._told = told
        self._host = host
        self._trace_id = trace_id
        self._gateway = gateway
        self._now = now

    def _text(self, name: str) -> str:
        value = self._told.get(name, "")
        return value[:_LONGEST] if isinstance(value, str) else ""

    def _number(self, name: str) -> int:
        value = self._told.get(name, 0)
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
            detail=self._text("detail"),
            host=self._host,
            who=self._known(gid, "") or (f"{name}@{self._host}" if is_name(name) else ""),
            ms=self._number("ms"),
        )

    def view(self) -> MessageView | None:
        if not (is_msg_id(self._text("msgId")) and is_gid(self._text("gid")) and is_gid(self._text("sender"))):
            return None
        try:
            view = self._sent() if self._told.get("row") == "out" else self._received()
        except ValueError:  # a state of a later version
            return None
        return msgspec.structs.replace(view, host=self._host)

    def _sent(self) -> MessageView:
        row = SentRow(
            **self._common(),
            to_host=HostId(self._text("toHost")),
            leaf=Leaf(b""),
            header=b"",
            state=SentState(self._text("state")),
            answered_by=MsgId(self._text("answeredBy")) or None,
            late=self._told.get("late") is True,
        )
        view = sent_view(row, self._gateway, self._now)
        sender = self._known(row.sender, self._host) or self._named() or view.sender
        sentence = f"sent to {group_name(row.to)}; {self._host} counts" if row.is_head else view.sentence
        return msgspec.structs.replace(view, sender=sender, sentence=sentence)

    def _received(self) -> MessageView:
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
        view = inbox_view(row, self._gateway, self._now)
        recipient = self._known(row.gid, self._host) or self._named() or f"{row.gid[:8]}@{self._host}"
        return msgspec.structs.replace(view, recipient=recipient)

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

    def _named(self) -> str:
        """The address it gives to an entity of its own; nobody else's name is its to give."""
        name, _, host = self._text("name").partition("@")
        return f"{name}@{host}" if is_name(name) and host == self._host else ""

    def _known(self, gid: str, host: str) -> str:
        if host and gid == gateway_of(self._gateway.settings.me.fleet_id, HostId(host)):
            return host  # its daemon, which takes orders
        known = self._gateway.roster.knows(Gid(gid))
        return self._gateway.roster.address(Gid(gid), HostId(host)) if known else ""


@dataclasses.dataclass(slots=True)
class _Flow:
    """What is known of a trace, by all who told."""

    messages: list[schema.MessageView]
    journal: list[schema.JournalLine]
    silent: list[str] = dataclasses.field(default_factory=list)
    cut: list[str] = dataclasses.field(default_factory=list)

    def of_party(self, gid: Gid) -> int:
        """Leave only what `gid` is party to; returns how many messages were between others."""
        all_ids = {view.msg_id for view in self.messages}
        self.messages = [view for view in self.messages if gid in (view.gid, view.sender_gid)]
        ids = {view.msg_id for view in self.messages}
        self.journal = [line for line in self.journal if line.msg_id in ids]
        return len(all_ids - ids)


class TraceMethods:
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
        trace_id = await self._trace_id(params.id, gid)
        flow = await self._here(trace_id)
        if not params.local:
            await self._elsewhere(trace_id, connection, flow)
        others = 0 if caller.is_person else flow.of_party(gid)
        if not (flow.messages or flow.journal or others):
            text = f"nothing is known of the trace {trace_id}"
            raise CallError(FAILED, "no-such-trace", text, "fleettrio inbox --all, fleettrio inbox --sent")
        messages = ordered_messages(flow.messages)
        lines = ordered_lines(flow.journal, messages)
        return schema.Traced(trace_id, messages, lines, flow.silent, others, flow.cut)

    async def _trace_id(self, given: str, gid: Gid) -> TraceId:
        """Of a trace, of one of its messages, or a part of either. A whole one may be known elsewhere alone."""
        if is_trace_id(given.lower()):
            return TraceId(given.lower())
        inbox, sent = await self._store.by_trace(given) if given != "@last" else ([], [])
        if not inbox and not sent:
            inbox, sent = await self._lookup.both(given, gid)
        traces = {row.trace_id for row in inbox} | {row.trace_id for row in sent}
        if len(traces) > 1:
            endings = ", ".join(sorted(trace[-8:] for trace in traces)[:6])
            text = f"the ids of several traces end, or begin, with {given!r}: {endings}"
            raise CallError(USAGE, "ambiguous", text, "give one of those")
        return traces.pop()

    async def _here(self, trace_id: TraceId) -> _Flow:
        inbox, sent = await self._store.by_trace(trace_id)
        views = await self._viewer.sent(sent) + await self._viewer.received(inbox)
        journal = await self._store.journal(trace_id=trace_id, limit=MOST_LINES)
        return _Flow(views, self._viewer.lines(journal))

    async def _elsewhere(self, trace_id: TraceId, connection: Connection, flow: _Flow) -> None:
        """Add what the other hosts know; whoever did not answer in time is named."""
        call = self._executor.calls.new()
        await self._executor.handle(ask.TraceRequested(call, trace_id))
        heard = await result_of(self._executor, call, connection)
        assert isinstance(heard, TraceCollected)
        flow.silent = [*heard.silent]
        now = self._executor.clock.now().wall
        peers = self._gateway.roster.peers
        offsets = {host: peers[host].offset_ms for host in heard.answers if host in peers}
        for host, (rows, is_cut) in sorted(heard.answers.items()):
            views, lines = read_told(rows, host, trace_id, self._gateway, now)
            flow.messages += views
            flow.journal += [msgspec.structs.replace(line, at=line.at - offsets.get(host, 0)) for line in lines]
            flow.cut += [host] if is_cut else []
        flow.messages = [set_right(view, {str(host): ms for host, ms in offsets.items()}) for view in flow.messages]
