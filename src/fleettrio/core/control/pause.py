"""Pause and resume delivery. A PAUSE request does either, on this host or another.

    waiting ──pause: an agent, a host, a trace, all──► waiting(paused) ──resume──► waiting
                                                          └── expires or is recalled like any message

Rules:
1. Paused messages are still accepted and stored, but not delivered. Deliveries already made are unaffected.
2. Pausing an agent holds messages to and from it. Pausing this host or `all` holds every message here. Pausing another
   host holds messages from it, and pausing a trace holds the messages in that trace.
3. Pauses survive restarts. Only an operator can resume, or pause a host or `all`. Another host needs the `pause`
   grant, for this host or the whole fleet.
4. Resuming a target also releases its messages from the loop guard. Resuming `all` removes every pause. Resuming
   a trace can set its budget. Resuming an agent, this host or `all` makes unavailable agents available.
5. Heartbeats list the pauses of this host's own agents, and one is sent when that list changes. Other hosts show an
   agent or host as paused only on that evidence.
6. A restored store holds the messages that may have been cancelled (`store.rollback`). Only resuming this host or
   `all` releases them, so that ending a narrower pause cannot do so by accident. Later messages overtake them.
"""

import json
from collections.abc import Callable, Iterator

import msgspec

from fleettrio.core.control.client import ControlClient, ControlRequest
from fleettrio.core.control.server import ControlServer
from fleettrio.core.fleet.presence import HeartbeatSender
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.control_summary import ALL
from fleettrio.core.inbound.gate import Hold
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.loop_guard import LoopGuard
from fleettrio.core.inbound.push import SCREEN
from fleettrio.core.inbound.supervision import SUPERVISED, Supervision
from fleettrio.core.model.actions import Action, AppendJournal, RecordSetting
from fleettrio.core.model.delegates import NOT_AUTHORISED
from fleettrio.core.model.envelopes import GatewayIdentity
from fleettrio.core.model.handlers import Handlers, Refused
from fleettrio.core.model.requests import PauseRequested
from fleettrio.core.model.rows import InboxRow, InboxState
from fleettrio.core.state.clock_guard import RESTORED
from fleettrio.ids import Gid, HostId, Now, TraceId, WallMs
from fleettrio.wire.bodies import PauseBody, PauseEntry
from fleettrio.wire.envelope import Kind
from fleettrio.wire.gids import is_gid, is_name, is_trace_id
from fleettrio.wire.signing import VerifiedEnvelope

PAUSED = "paused"
SETTING = "paused"
"""Key of the store setting that holds the active pauses."""
MAX_PAUSES = 256
NOTHING_TO_RESUME = "nothing was paused or held"


class Pause(msgspec.Struct, frozen=True):
    """An active pause. `target` is a gid, host, trace id or `all`; `by` is the requester's address, for display."""

    target: str
    by: str
    at: WallMs


class Pauses:
    """The active pauses on this host. Also sends and serves PAUSE requests."""

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        presence: HeartbeatSender,
        inbox: Inbox,
        loop_guard: LoopGuard,
        control_server: ControlServer,
        control_client: ControlClient,
        stored: str,
        supervision: Supervision,
        *,
        grants: Callable[[HostId], frozenset[str]],
        on_resume: Callable[[Gid, Now], list[Action]],
        on_resume_sent: Callable[[Gid], list[Action]],
        release_scheduled: Callable[[Now], tuple[list[Action], int]],
    ) -> None:
        self._release_scheduled = release_scheduled
        self._supervision = supervision
        self._grants = grants
        self._on_resume_sent = on_resume_sent
        self._on_resume = on_resume
        self._me = me
        self._roster = roster
        self._presence = presence
        self._inbox = inbox
        self._loop_guard = loop_guard
        self._control_server = control_server
        self._control_client = control_client
        self._pauses = {target: Pause(target, by, WallMs(at)) for target, by, at in json.loads(stored or "[]")}
        control_server.register(
            Kind.PAUSE, self._on_request, lambda row, now: control_server.finish(row, now, InboxState.DONE)
        )
        self.handlers: Handlers = {PauseRequested: self._send_request}

    def __iter__(self) -> Iterator[Pause]:
        return iter(self._pauses.values())

    def for_message(self, row: InboxRow) -> Pause | None:
        """Return the pause that holds this message, if any."""
        if not self._pauses:
            return None
        names = (ALL, self._me.host, row.gid, row.sender, row.from_host, row.trace_id)
        return next((pause for name in names if (pause := self._pauses.get(name))), None)

    def hold_reason(self, row: InboxRow) -> str:
        """Return the reason code for which this message is held, or "" if it is not held."""
        return PAUSED if self.for_message(row) else row.held

    def for_agent(self, gid: Gid) -> Pause | None:
        """Return the pause that blocks all delivery to a local agent, if any."""
        return next((pause for name in (ALL, self._me.host, gid) if (pause := self._pauses.get(name))), None)

    def for_host(self) -> Pause | None:
        """Return the pause that blocks all delivery on this host, if any."""
        return self._pauses.get(ALL) or self._pauses.get(self._me.host)

    def on_peer(self, host: HostId, gid: str = "") -> PauseEntry | None:
        """Return the pause that another host has announced for all its agents, or for the agent `gid`, if any."""
        pauses = self._roster.peer_pauses.get(host, {})
        return pauses.get(ALL) or pauses.get(host) or pauses.get(gid or host)

    def announced(self) -> tuple[PauseEntry, ...]:
        """Return the pauses that block all delivery to one or all of this host's agents."""
        return tuple(
            PauseEntry(target=pause.target, by=pause.by[:64], at=pause.at)
            for pause in self
            if pause.target in (ALL, self._me.host) or pause.target in self._roster.entities
        )

    def check(self, row: InboxRow, now: Now) -> Hold | None:
        """Hold a paused or restored message. This is a delivery policy for `core.inbound.gate`."""
        if pause := self.for_message(row):
            return Hold(f"paused by {pause.by}", allows_overtaking=True)
        return Hold("the store was restored", allows_overtaking=True) if row.held == RESTORED else None

    def _send_request(self, event: PauseRequested, now: Now) -> list[Action]:
        """Send a PAUSE request. A pause on this host takes the same path as a remote one."""
        request = ControlRequest(
            kind=Kind.PAUSE,
            host=event.host,
            sender=self._roster.entities[event.sender],
            body=PauseBody(target=event.target, on=event.on, budget=event.budget).to_bytes(),
            msg_id=event.msg_id,
            trace_id=event.trace_id,
            is_live=False,
        )
        is_resume = not event.on and event.sender == self._me.human
        noted = self._on_resume_sent(Gid(event.target)) if is_resume else []
        return [*noted, *self._control_client.send(event.call, request, now)]

    def _on_request(self, message: VerifiedEnvelope, row: InboxRow, now: Now) -> list[Action]:
        if row.from_host != self._me.host and "pause" not in self._grants(row.from_host):
            raise Refused("not-authorised", f"{row.from_host} was not granted pause")
        body = PauseBody.from_bytes(message.body)
        is_agent, is_trace = is_gid(body.target), is_trace_id(body.target)
        if not (is_agent or is_trace or is_name(body.target) or body.target == ALL):
            raise Refused("malformed", f"{body.target!a} is not an agent, host or trace")
        if not self._loop_guard.is_operator(row.sender, row.from_host) and not (body.on and (is_agent or is_trace)):
            raise Refused("not-a-person", "only an operator can resume delivery, or pause a host or all agents")
        if self._supervision.bars(Gid(body.target), row.from_host, row.sender):
            return self._control_server.finish(row, now, InboxState.FAILED, reason=NOT_AUTHORISED, detail=SUPERVISED)
        by = self._roster.address(row.sender, row.from_host)
        if self._loop_guard.is_operator(row.sender, row.from_host):
            by = f"human@{row.from_host}"
        before = self.announced()
        if body.on:
            actions = self._pause(Pause(body.target, by, now.wall), now)
            detail = ""
        else:
            is_held = bool(self._held(body.target)) or self._is_paused(body.target)
            actions, count = self._resume(body.target, now)
            is_held = is_held or count > 0
            released = "1 message released" if count == 1 else f"{count} messages released"
            detail = released if is_held else NOTHING_TO_RESUME
            agents = self._roster.entities.values()
            if gids := [one.gid for one in agents if one.unavailable and body.target in (ALL, self._me.host, one.gid)]:
                actions += [action for gid in gids for action in self._on_resume(gid, now)]
                available = "1 agent is" if len(gids) == 1 else f"{len(gids)} agents are"
                detail = f"{available} available again" + (f"; {released}" if is_held else "")
            if body.budget and is_trace:
                actions += self._loop_guard.budgets.set(TraceId(body.target), body.budget, row.ts)
                detail += f"; the budget is {body.budget}"
        if self.announced() != before:
            self._presence.schedule_heartbeat(now)
        step = "pause" if body.on else "resume"
        note = AppendJournal(
            step, row.msg_id, row.gid, row.trace_id, row.from_host, body.target[:64], f"by {by}", alarm=True
        )
        return [note, *actions, *self._control_server.finish(row, now, InboxState.DONE, detail=detail)]

    def _pause(self, pause: Pause, now: Now) -> list[Action]:
        if pause.target not in self._pauses and len(self._pauses) >= MAX_PAUSES:
            raise Refused("too-many", f"this host has reached its limit of {MAX_PAUSES} pauses; resume some first")
        self._pauses.setdefault(pause.target, pause)
        gids = dict.fromkeys(row.gid for row in self._held(pause.target))
        return [self._record(), *self._inbox.pump_all(gids, now)]  # so that their senders learn of the pause

    def _resume(self, target: str, now: Now) -> tuple[list[Action], int]:
        held = self._held(target)
        if target == ALL:
            self._pauses.clear()
        self._pauses.pop(target, None)
        is_host_wide = not (is_gid(target) or is_trace_id(target))
        released = self._loop_guard.resume(held, now, *(() if is_host_wide else (target,)))
        gids = dict.fromkeys(row.gid for row in held)
        count = sum(self.for_message(row) is None for row in held)
        if target in (ALL, self._me.host):
            for row in (row for row in held if row.held == RESTORED):
                released += self._inbox.ledger.change_and_notify(row, now, held="")
            actions, scheduled = self._release_scheduled(now)
            released, count = released + actions, count + scheduled
        return [self._record(), *released, *self._inbox.intake.release(gids, now)], count

    def _is_paused(self, target: str) -> bool:
        return bool(self._pauses) if target == ALL else target in self._pauses

    def _held(self, target: str) -> list[InboxRow]:
        rows = [row for row in self._inbox.ledger.waiting() if self._matches(row, target)]
        return [row for row in rows if row.held not in ("", SCREEN) or self.for_message(row)]

    def _matches(self, row: InboxRow, target: str) -> bool:
        if target in (ALL, self._me.host):
            return True
        return row.held != RESTORED and target in (row.gid, row.sender, HostId(row.from_host), row.trace_id)

    def _record(self) -> RecordSetting:
        return RecordSetting(SETTING, json.dumps([[p.target, p.by, p.at] for p in self._pauses.values()]))
