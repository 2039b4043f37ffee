"""Send SPAWN and STOP requests on behalf of local clients.

A spawn can carry an initial prompt, which is an ordinary message whose sending is deferred. Its outbox row and a job
with its body are stored with the request, so it can be awaited and survives a restart. The gateway sends it when the
`ready` receipt arrives, whether or not the client is still waiting, and fails it if the spawn ends in any other way.
"""

from collections.abc import Iterable

import msgspec

from fleettrio.core.agents.spawn import unknown_profile_error
from fleettrio.core.control.client import ControlClient, ControlRequest
from fleettrio.core.fleet.roster import Roster, Target
from fleettrio.core.model.actions import Action, DropJob, Fail, RecordJob, RecordSent
from fleettrio.core.model.calls import not_attached
from fleettrio.core.model.delegates import WORKER_ROLES
from fleettrio.core.model.envelopes import GatewayIdentity, gateway_of, human_of, message, renewed, sent_row
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.requests import SpawnRequested, StopRequested
from fleettrio.core.model.rows import STARTING, Entity, ScheduledJob, SentRow, SentState
from fleettrio.core.model.timers import Timers, at_wall
from fleettrio.core.outbound.send import Sender
from fleettrio.core.outbound.stored_send import load_request
from fleettrio.core.state.outbox import GRACE_MS, SCAN_INTERVAL_S, Outbox
from fleettrio.core.state.outcomes import is_open
from fleettrio.errors import FAILED, MalformedEnvelope
from fleettrio.ids import Gid, MsgId, Now, Seconds, SpawnId, WallMs
from fleettrio.wire.bodies import SpawnBody, StopBody
from fleettrio.wire.envelope import Kind, decode_envelope, default_lifetime_ms, encode_envelope
from fleettrio.wire.gids import derive_gid
from fleettrio.wire.plain import dump_plain

PROMPT = "prompt"


class SpawnClient:
    """Sends SPAWN and STOP requests, and holds each initial prompt until its agent is ready."""

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        control_client: ControlClient,
        outbox: Outbox,
        outbound: Sender,
        timers: Timers,
        jobs: Iterable[ScheduledJob],
    ) -> None:
        self._me = me
        self._roster = roster
        self._control_client = control_client
        self._outbox = outbox
        self._outbound = outbound
        self._timers = timers
        self._prompts = {job.id: job for job in jobs}
        """By the id of the SPAWN request, which is also the job's."""
        self.handlers: Handlers = {SpawnRequested: self._spawn, StopRequested: self._stop}
        self.timer_handlers: TimerHandlers = {"prompt": self._on_overdue}

    def start(self, now: Now) -> list[Action]:
        """Resume waiting, and fail the prompts of earlier releases, which did not store their bodies."""
        actions: list[Action] = []
        stored = set()
        for job in self._prompts.values():
            stored.add(_contents(job)[0])
            self._timers.set(("prompt", job.id), at_wall(job.at, now))
        for row in list(self._outbox.rows.values()):
            if row.state is SentState.DEFERRED and row.msg_id not in stored:
                actions += self._outbox.end_queued(row, SentState.FAILED, now, "spawn-interrupted")
        return actions

    def _spawn(self, event: SpawnRequested, now: Now) -> list[Action]:
        sender = requester(event.call, self._roster, event.sender, Kind.SPAWN)
        if isinstance(sender, Fail):
            return [sender]
        invalid_body = None if event.brief is None else self._outbound.recipients.check_body(event.call, event.brief)
        if failed := self._check_profile(event) or invalid_body:
            return [failed]
        spawn_id = derive_gid(self._me.fleet_id, event.host, event.salt)
        step = self._outbound.next_hop(sender)
        trace_id = step.trace_id or event.trace_id
        body = SpawnBody(
            profile=event.profile,
            name=event.name,
            groups=event.groups,
            cwd=event.cwd,
            worktree=event.worktree,
            salt=event.salt,
            start=event.start,
        )
        request = ControlRequest(
            kind=Kind.SPAWN,
            host=event.host,
            sender=sender,
            body=body.to_bytes(),
            msg_id=event.msg_id,
            trace_id=trace_id,
            fields=(("spawn_id", SpawnId(spawn_id)), ("depth", step.depth)),
        )
        if event.brief is None:
            return self._control_client.send(event.call, request, now)
        prompt = message(
            self._me,
            Kind.SEND,
            sender,
            spawn_id,
            msg_id=event.brief_id,
            trace_id=trace_id,
            expires_in_ms=self._outbound.ssh.lifetime_ms(event.host),
            now=now,
            depth=step.depth,
        )
        row = sent_row(prompt, encode_envelope(prompt), event.brief, spawn_id, event.host)
        row = msgspec.structs.replace(row, state=SentState.DEFERRED, reason=STARTING)
        overdue_at = WallMs(now.wall + default_lifetime_ms(Kind.SPAWN) + GRACE_MS)
        stored = dump_plain({"id": row.msg_id, "body": event.brief})
        job = ScheduledJob(
            id=event.msg_id, what=PROMPT, at=overdue_at, sender=sender.gid, made_at=now.wall, request=stored
        )
        self._prompts[job.id] = job
        self._outbox.accept(row, now)
        actions = self._control_client.send(event.call, request, now)
        if any(isinstance(action, Fail) and action.call == event.call for action in actions):
            del self._prompts[job.id]
            self._outbox.forget(row.key)
            return actions
        self._timers.set(("prompt", job.id), at_wall(job.at, now))
        return [RecordSent(row, body=event.brief), RecordJob(job), *actions]

    def _stop(self, event: StopRequested, now: Now) -> list[Action]:
        sender = requester(event.call, self._roster, event.sender, Kind.STOP)
        if isinstance(sender, Fail):
            return [sender]
        if failed := self._check_is_agent(event):
            return [failed]
        body = StopBody(
            gid=event.gid,
            reason=event.reason,
            discard_ignored=event.discard_ignored,
            as_member=event.as_member,
            project=event.project,
        )
        request = ControlRequest(
            kind=Kind.STOP,
            host=event.host,
            sender=sender,
            body=body.to_bytes(),
            msg_id=event.msg_id,
            trace_id=self._outbound.next_hop(sender).trace_id or event.trace_id,
            fields=(("spawn_id", SpawnId(event.gid)),),
        )
        return self._control_client.send(event.call, request, now)

    def _check_profile(self, event: SpawnRequested) -> Fail | None:
        """Fail early if the profile is not among those that the target host has announced."""
        peer = self._roster.peers.get(event.host)
        if event.host == self._me.host or peer is None or not peer.heard_at or event.profile in peer.profiles:
            return None
        text = unknown_profile_error(event.host, event.profile, peer.profiles)
        hint, tool_hint = "run `fleettrio list` to see the profiles", "call fleet_list to see the profiles"
        return Fail(event.call, FAILED, "no-such-profile", text, hint, tool_hint=tool_hint)

    def _check_is_agent(self, event: StopRequested) -> Fail | None:
        """Fail early if the target is a host's operator or gateway, which no host agrees to stop."""
        fleet_id, host = self._me.fleet_id, event.host
        reserved = {
            human_of(fleet_id, host): f"the operator of {host}",
            gateway_of(fleet_id, host): f"the daemon of {host}",
        }
        if event.gid not in reserved:
            return None
        text = f"cannot stop {reserved[event.gid]}: only agents can be stopped"
        hint, tool_hint = "run `fleettrio list` to see the agents", "call fleet_list to see the agents"
        return Fail(event.call, FAILED, "not-an-agent", text, hint, tool_hint=tool_hint)

    # --- initial prompts

    def on_receipt(self, request: SentRow, now: Now) -> list[Action]:
        """Send or fail the initial prompt once its SPAWN request has an outcome."""
        if is_open(request) or request.msg_id not in self._prompts:
            return []
        problem = "" if request.state is SentState.READY else request.reason or str(request.state)
        return self._finish(request.msg_id, problem, now)

    def _on_overdue(self, name: tuple[str, ...], now: Now) -> list[Action]:
        """Fail the prompt of an expired request that never arrived, or that a crash kept from being sent."""
        spawn = MsgId(name[0])
        if spawn not in self._prompts:
            return []
        request = next((row for row in self._outbox.rows.values() if row.msg_id == spawn), None)
        if request is None or self._outbox.is_absent(request):
            return self._finish(spawn, "expired", now)
        self._timers.set(("prompt", spawn), Seconds(now.mono + SCAN_INTERVAL_S))
        return []

    def _finish(self, spawn: MsgId, problem: str, now: Now) -> list[Action]:
        job = self._prompts.pop(spawn)
        msg_id, body = _contents(job)
        row = next((row for row in self._outbox.rows.values() if row.msg_id == msg_id), None)
        if row is None or row.state is not SentState.DEFERRED:  # it was cancelled, or has ended otherwise
            return [DropJob(job)]
        if not problem and row.to_host == self._me.host and row.gid not in self._roster.entities:
            problem = "recipient-gone"
        if problem:
            return [DropJob(job), *self._outbox.end_queued(row, SentState.FAILED, now, "spawn-failed", problem)]
        envelope = msgspec.structs.replace(
            renewed(self._me, decode_envelope(row.header)), sender=row.sender, to=row.gid, host=self._me.host
        )  # these change if the host has joined a fleet since
        target = Target(row.gid, row.to_host, "", "push")
        return [DropJob(job), *self._outbound.router.release(row, target, envelope, body, now, is_durable=True)]

    def undo_record(self, action: RecordJob, _: Now) -> None:
        self._prompts.pop(action.row.id, None)

    def undo_drop(self, action: DropJob, now: Now) -> None:
        self._prompts[action.row.id] = action.row
        self._timers.set(
            ("prompt", action.row.id), max(at_wall(action.row.at, now), Seconds(now.mono + SCAN_INTERVAL_S))
        )


def requester(call: int, roster: Roster, gid: Gid, kind: Kind) -> Entity | Fail:
    """Return the local entity `gid` if it may send a SPAWN or STOP."""
    sender = roster.entities.get(gid)
    if sender is None:
        return not_attached(call)
    if sender.role in WORKER_ROLES:
        text = f"{sender.name} is a worker, and workers cannot {'start' if kind == Kind.SPAWN else 'stop'} agents"
        return Fail(call, FAILED, "not-allowed", text, "ask the lead or the operator")
    return sender


def _contents(job: ScheduledJob) -> tuple[MsgId, bytes]:
    """Return the id and body of a job's prompt. Both are empty if it is damaged."""
    try:
        request = load_request(job.request)
    except MalformedEnvelope:
        return MsgId(""), b""
    return request["id"], request["body"]
