"""Collect the records of a trace from every host in the fleet, and serve the same request for other hosts.

    requested ──► TRACE to each online host ──► all responded, or 2 s passed ──► result, with unresponsive hosts

Rules:
1. TRACE names the trace in its `traceId` and has no body. The response, TRACED, contains the host's message rows and
   journal entries, but never a message body. Any trusted host may send TRACE, and trace ids are visible on the broker,
   so only a message's other host gets its size and details, which can name claims and files or quote a screen.
2. A response has at most 200 rows, messages first. `cut` is set if rows were omitted.
3. One response is accepted from each queried host. Hosts that miss the deadline are listed as `silent`. Hosts that are
   offline are listed there without being queried.
4. Nothing is stored, because the request is read-only and its client waits for the result.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from fleettrio._util.answers import shorten
from fleettrio.core.fleet.link import ForControl
from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Action, LoadTrace, Resolve
from fleettrio.core.model.calls import TraceCollected
from fleettrio.core.model.envelopes import GatewayIdentity, control
from fleettrio.core.model.events import TraceRead
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.requests import CallEnded, TraceRequested
from fleettrio.core.model.rows import InboxRow, JournalRow, SentRow
from fleettrio.core.model.timers import Timers
from fleettrio.errors import MalformedEnvelope
from fleettrio.ids import HostId, MsgId, Now, Seconds, TraceId
from fleettrio.wire.bodies import TracedBody
from fleettrio.wire.envelope import Kind
from fleettrio.wire.kinds import MESSAGE_KINDS
from fleettrio.wire.sealing import SEALED_KINDS
from fleettrio.wire.signing import VerifiedEnvelope

WAIT_S = 2.0
BRIDGE_WAIT_S = 5.0
"""Allows for the polling intervals of both couriers."""
MAX_ROWS = 200
MAX_READS = 64
"""Maximum number of TRACE requests waiting for the store. Further requests are ignored."""
MAX_ROUTE_LENGTH = 600
"""Fits the longest route between regions, from which the caller derives the order of the relays."""
_MAX_DETAIL_LENGTH = 120
_PUBLIC_STEPS = ("relayed", "relay-failed", "refused", "dead-letter")
"""The journal entries whose detail is a route, or has crossed the broker unencrypted."""
_REQUIRED_KEYS = ("at", "ts")

TraceRow = Mapping[str, Any]
"""One row of a TRACED response: plain values under camelCase keys, with empty values omitted."""


class _Call(msgspec.Struct):
    trace_id: TraceId
    pending_hosts: set[HostId]
    silent: list[HostId]
    answers: dict[HostId, tuple[tuple[TraceRow, ...], bool]] = msgspec.field(default_factory=dict)


class Traces:
    """Sends TRACE requests, gathers their responses, and answers the TRACE requests of other hosts."""

    def __init__(self, me: GatewayIdentity, roster: Roster, links: Links, timers: Timers) -> None:
        self._me = me
        self._roster = roster
        self._links = links
        self._timers = timers
        self._calls: dict[int, _Call] = {}
        self._reads: dict[int, tuple[HostId, MsgId, TraceId]] = {}
        self._next_read = 1
        self.handlers: Handlers = {TraceRequested: self._on_client_call, TraceRead: self._read}
        self.timer_handlers: TimerHandlers = {"trace": lambda name, _: self._complete(int(name[0]))}

    def call_ended(self, event: CallEnded, _: Now) -> list[Action]:
        """Stop collecting responses for a client call that has ended."""
        if event.call is not None:
            self._end(event.call)
        return []

    # --- outgoing requests

    def _on_client_call(self, event: TraceRequested, now: Now) -> list[Action]:
        others = sorted(self._roster.fleet_hosts - {self._me.host})
        queried = [host for host in others if self._can_answer(host, now)]
        call = _Call(event.trace_id, set(queried), [host for host in others if host not in queried])
        self._calls[event.call] = call
        if not queried:
            return self._complete(event.call)
        wait_s = WAIT_S if self._roster.bridged.isdisjoint(queried) else BRIDGE_WAIT_S
        self._timers.set(("trace", str(event.call)), Seconds(now.mono + wait_s))
        requests = [control(self._me, Kind.TRACE, host, trace_id=event.trace_id, now=now) for host in queried]
        return [self._links.publish(ForControl(), envelope, b"") for envelope in requests]

    def _can_answer(self, host: HostId, now: Now) -> bool:
        is_offline = self._links.knows_presence(host, now) and self._roster.is_offline(host, now.wall)
        return not is_offline and self._links.link_for(host, Kind.TRACE).is_open

    def on_traced(self, message: VerifiedEnvelope, _: Now) -> list[Action]:
        """Add a host's response to the calls that wait for it, and complete those that have all responses."""
        body, envelope = TracedBody.from_bytes(message.body), message.envelope
        actions: list[Action] = []
        for number, call in list(self._calls.items()):
            if call.trace_id == envelope.trace_id and envelope.host in call.pending_hosts:
                call.pending_hosts.discard(envelope.host)
                call.answers[envelope.host] = (body.rows[:MAX_ROWS], body.cut)
                actions += [] if call.pending_hosts else self._complete(number)
        return actions

    def _end(self, call: int) -> None:
        self._calls.pop(call, None)
        self._timers.cancel(("trace", str(call)))

    def _complete(self, number: int) -> list[Action]:
        call = self._calls.get(number)
        if call is None:
            return []
        self._end(number)
        silent = tuple(sorted({*call.silent, *call.pending_hosts}))
        return [Resolve(number, TraceCollected(call.answers, silent))]

    # --- incoming requests

    def on_trace(self, message: VerifiedEnvelope, _: Now) -> list[Action]:
        """Start loading the records that another host has requested."""
        envelope = message.envelope
        if len(self._reads) >= MAX_READS:
            return []
        read, self._next_read = self._next_read, self._next_read + 1
        self._reads[read] = (envelope.host, envelope.msg_id, envelope.trace_id)
        return [LoadTrace(read, envelope.trace_id)]

    def _read(self, event: TraceRead, now: Now) -> list[Action]:
        request = self._reads.pop(event.load_id, None)
        if request is None or not self._links.link_for(request[0], Kind.TRACED).is_open:
            return []
        host, msg_id, trace_id = request
        unsent = {row.msg_id for row in event.sent if row.is_unassigned and not row.pool}  # scheduled, so private
        rows = [
            *(describe_sent(row, self._roster.address(row.sender, self._me.host)) for row in event.sent),
            *(describe_received(row, self._roster.address(row.gid, self._me.host)) for row in event.inbox),
            *(describe_journal_entry(step, self._roster) for step in event.steps),
        ]
        shared: set[tuple[object, object]] = {
            *(row.key for row in event.sent if row.to_host == host and row.kind != Kind.COORD),
            *(row.key for row in event.inbox if row.from_host == host and row.kind != Kind.COORD),
        }
        rows = [row if (row.get("msgId"), row.get("gid")) in shared else _public_part(row) for row in rows]
        rows = [row for row in rows if row.get("msgId") not in unsent]
        envelope = control(self._me, Kind.TRACED, host, trace_id=trace_id, now=now, re=msg_id)
        return [self._links.publish(ForControl(), envelope, _encode_response(rows))]


def _public_part(row: TraceRow) -> TraceRow:
    """Remove what encryption hides from a host that is not a party to the message."""
    if row.get("what") in _PUBLIC_STEPS:
        return row
    hidden = ("detail", "size", "about") if row.get("kind") in SEALED_KINDS else ("detail", "size")
    return {name: value for name, value in row.items() if name not in hidden}


def _encode_response(rows: Sequence[TraceRow]) -> bytes:
    """Encode a response, halving the row count until it fits. Rows contain text from peers, so their size varies."""
    limit = MAX_ROWS
    while True:
        try:
            return TracedBody(rows=tuple(rows[:limit]), cut=len(rows) > limit).to_bytes()
        except MalformedEnvelope:
            if limit == 0:
                raise
            limit //= 2


def describe_received(row: InboxRow, name: str) -> TraceRow:
    """Describe a message received by the local entity whose address is `name`."""
    return _describe_message(
        row, "in", name, fromHost=row.from_host, arrivedAt=row.arrived_at, size=row.size, held=row.held
    )


def describe_sent(row: SentRow, name: str) -> TraceRow:
    """Describe a message sent by the local entity whose address is `name`."""
    _, size = row.preview_and_size
    return _describe_message(
        row, "out", name, toHost=row.to_host, answeredBy=row.answered_by or "", late=row.late, size=size
    )


def describe_journal_entry(step: JournalRow, roster: Roster) -> TraceRow:
    """Describe a journal entry."""
    known = step.gid is not None and step.gid in roster.entities
    return _without_empty(
        row="step",
        at=step.at,
        what=step.what,
        msgId=step.msg_id or "",
        gid=step.gid or "",
        name=roster.entities[step.gid].name if step.gid and known else "",
        peer=step.peer,
        reason=step.reason,
        detail=shorten(step.detail, MAX_ROUTE_LENGTH if step.what == "relayed" else _MAX_DETAIL_LENGTH),
        ms=step.ms,
    )


def _describe_message(row: InboxRow | SentRow, side: str, name: str, **extra: str | int) -> TraceRow:
    return _without_empty(
        row=side,
        name=name,
        msgId=row.msg_id,
        gid=row.gid,
        sender=row.sender,
        kind=str(row.kind),
        state=str(row.state),
        reason=row.reason,
        detail=shorten(row.detail, _MAX_DETAIL_LENGTH),
        via=row.via,
        ts=row.ts,
        at=row.at,
        expiresAt=row.expires_at,
        re=row.re or "",
        to=row.to,
        about="" if row.kind in MESSAGE_KINDS else row.about,  # a body preview is private to sender and recipient
        **extra,
    )


def _without_empty(**values: str | int) -> TraceRow:
    return {name: value for name, value in values.items() if value or name in _REQUIRED_KEYS}
