"""Send SPAWN and STOP requests on behalf of local clients.

A spawn can carry an initial prompt, which is an ordinary message whose sending is deferred. Its outbox row is stored
before the request, so its id can be looked up immediately. The gateway sends it when the `ready` receipt arrives,
whether or not the client is still waiting, and fails it if the spawn ends in any other way. The body is kept only in
memory, so a daemon restart also fails the prompt.
"""

from __future__ import annotations

import msgspec

from fleettrio.core.agents.spawn import unknown_profile_error
from fleettrio.core.control.client import ControlClient, ControlRequest
from fleettrio.core.fleet.roster import Roster, Target
from fleettrio.core.model.actions import Action, Fail, RecordSent
from fleettrio.core.model.envelopes import GatewayIdentity, gateway_of, human_of
from fleettrio.core.model.handlers import Handlers
from fleettrio.core.model.requests import SpawnRequested, StopRequested
from fleettrio.core.model.rows import Entity, Key, SentRow, SentState
from fleettrio.core.outbound.send import Sender
from fleettrio.core.state.outbox import Outbox
from fleettrio.errors import FAILED
from fleettrio.ids import Gid, Now, SpawnId
from fleettrio.wire.bodies import SpawnBody, StopBody
from fleettrio.wire.envelope import Kind
from fleettrio.wire.gids import derive_gid

__all__ = ("SpawnClient",)

WORKER = "worker"


class _InitialPrompt(msgspec.Struct, frozen=True):
    target: Target
    body: bytes
    row: SentRow


class SpawnClient:
    """Sends SPAWN and STOP requests, and holds each initial prompt until its agent is ready."""

    def __init__(
        self, me: GatewayIdentity, roster: Roster, control_client: ControlClient, outbox: Outbox, outbound: Sender
    ) -> None:
        self._me = me
        self._roster = roster
        self._control_client = control_client
        self._outbox = outbox
        self._outbound = outbound
        self._prompts: dict[Key, _InitialPrompt] = {}
        self.handlers: Handlers = {SpawnRequested: self._spawn, StopRequested: self._stop}

    def start(self, now: Now) -> list[Action]:
        """Fail the initial prompts that the previous process deferred, since their bodies are lost."""
        deferred = [row for row in self._outbox.open_rows() if row.is_deferred]
        return [action for row in deferred for action in self._outbox.fail(row.key, "spawn-interrupted", "", now)]

    def _spawn(self, event: SpawnRequested, now: Now) -> list[Action]:
        sender = self._sender(event.call, event.sender, Kind.SPAWN)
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
        key = (event.msg_id, gateway_of(self._me.fleet_id, event.host))
        if event.brief is None:
            return self._control_client.send(event.call, request, now)
        target = Target(spawn_id, event.host, event.name, "push")
        row = self._outbound.defer(target, sender, event.brief, event.brief_id, trace_id, now)
        self._prompts[key] = _InitialPrompt(target, event.brief, row)
        actions = self._control_client.send(event.call, request, now)
        if any(isinstance(action, Fail) and action.call == event.call for action in actions):
            del self._prompts[key]
            self._outbox.forget(row.key)
            return actions
        return [RecordSent(row, body=event.brief), *actions]

    def _stop(self, event: StopRequested, now: Now) -> list[Action]:
        sender = self._sender(event.call, event.sender, Kind.STOP)
        if isinstance(sender, Fail):
            return [sender]
        if failed := self._check_is_agent(event):
            return [failed]
        request = ControlRequest(
            kind=Kind.STOP,
            host=event.host,
            sender=sender,
            body=StopBody(gid=event.gid, reason=event.reason).to_bytes(),
            msg_id=event.msg_id,
            trace_id=self._outbound.next_hop(sender).trace_id or event.trace_id,
            fields=(("spawn_id", SpawnId(event.gid)),),
        )
        return self._control_client.send(event.call, request, now)

    def _sender(self, call: int, gid: Gid, kind: Kind) -> Entity | Fail:
        sender = self._roster.entities.get(gid)
        if sender is None:
            text = "you are no longer attached"
            return Fail(call, FAILED, "no-identity", text, "fleettrio attach")
        if sender.role == WORKER:
            text = f"{sender.name} is a worker, and workers cannot {'start' if kind == Kind.SPAWN else 'stop'} agents"
            return Fail(call, FAILED, "not-allowed", text, "ask the lead or the operator")
        return sender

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

    def on_receipt(self, row: SentRow, now: Now) -> list[Action]:
        """Send or fail the initial prompt once its SPAWN request has an outcome."""
        if row.state not in (SentState.READY, SentState.FAILED, SentState.EXPIRED):
            return []
        prompt = self._prompts.pop(row.key, None)
        if prompt is None:
            return []
        if row.state is SentState.READY:
            return self._outbound.send_deferred(prompt.target, prompt.row, prompt.body, now)
        key = prompt.row.key
        return self._outbox.fail(key, "spawn-failed", row.reason or str(row.state), now)
