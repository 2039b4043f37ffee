"""Send fail-fast messages: ASK, ANSWER and the control requests SPAWN, STOP and PAUSE.

These are published immediately, to an online host that supports the kind, or the client's call fails. PAUSE alone can
also be queued at the broker for an offline host. Messages for this host bypass the broker.

A control request is tracked like any message. It has an outbox row addressed to the target host's gateway, and ends
with a receipt from that host: `ready`, `done` or `failed`.
"""

from collections.abc import Callable

import msgspec

from fleettrio.core.control.server import ControlServer
from fleettrio.core.fleet.links import Links, send_failure
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.fleet.ssh import SshRoutes
from fleettrio.core.inbound.control_summary import summarise_request
from fleettrio.core.model.actions import Action, Fail, RecordKey, RecordSent
from fleettrio.core.model.calls import CallRegistry, SendCall
from fleettrio.core.model.envelopes import GatewayIdentity, gateway_of, message, sent_row
from fleettrio.core.model.handlers import Refused
from fleettrio.core.model.rows import Entity, Key, SentRow, SentState
from fleettrio.core.state.outbox import Outbox
from fleettrio.errors import FAILED, NO_BROKER, MalformedEnvelope
from fleettrio.ids import Gid, HostId, MsgId, Now, TraceId
from fleettrio.wire.envelope import Envelope, default_lifetime_ms, encode_envelope
from fleettrio.wire.kinds import Kind
from fleettrio.wire.signing import VerifiedEnvelope

LocalHandler = Callable[[VerifiedEnvelope, Now], list[Action]]
"""Receives a message addressed to this host. May raise `Refused` or `MalformedEnvelope` before storing anything."""


class ImmediateSender:
    """Publishes a fail-fast message, or passes it straight to a handler if its recipient is local."""

    def __init__(
        self, me: GatewayIdentity, roster: Roster, links: Links, ssh: SshRoutes, outbox: Outbox, calls: CallRegistry
    ) -> None:
        self._me = me
        self._roster = roster
        self._links = links
        self._ssh = ssh
        self._outbox = outbox
        self._calls = calls

    def check_sendable(self, call: int, kind: str, host: HostId, now: Now, *, is_live: bool = True) -> Fail | None:
        """Return the failure for `call` if `kind` cannot be sent to `host` now, otherwise None.

        If `is_live` is false, the host may be offline.
        """
        if host == self._me.host:
            return None
        is_bridged = host in self._roster.bridged
        problem = self._links.link_for(host, kind).send_error()
        if (
            (problem or is_live)
            and not self._links.barrier(host, kind)
            and (down := self._ssh.failure(call, host, now))
        ):
            return down
        if problem:
            hint = "" if is_bridged else "run `fleettrio status` to check the broker connection"
            return send_failure(call, problem, hint)
        if is_live and self._links.knows_presence(host, now) and self._roster.is_offline(host, now.wall):
            text = f"{host} is not responding; it may be offline, or still reconnecting after a sleep"
            return Fail(call, NO_BROKER, "host-silent", text, f"`fleettrio ping {host}`")
        return self._roster.check_release(call, host, now.wall) if kind in (Kind.ASK, Kind.SPAWN) else None

    def send(
        self,
        call: int,
        envelope: Envelope,
        body: bytes,
        gid: Gid,
        host: HostId,
        deliver_locally: LocalHandler,
        now: Now,
        register_key: Callable[[dict[Key, SentRow]], RecordKey | None] = lambda _: None,
    ) -> list[Action]:
        """Send a message to `gid` on `host`. `call` completes with the publish result (`Accepted`).

        `register_key` returns the record of the message's idempotency key, which is stored together with its row.
        """
        header = encode_envelope(envelope)
        row, key = sent_row(envelope, header, body, gid, host), (envelope.msg_id, gid)
        if summary := summarise_request(envelope.kind, body, self._roster):
            row = msgspec.structs.replace(row, about=summary)
        if host != self._me.host:
            self._outbox.accept(row, now)
            publish = self._links.link_for(host, envelope.kind).publish_sent(
                (row,), envelope, body, register_key({key: row})
            )
            self._calls.add_send(SendCall(call, {key: row}))
            return [publish]
        row = msgspec.structs.replace(row, state=SentState.CONFIRMED)
        self._outbox.accept(row, now)
        try:
            actions = deliver_locally(VerifiedEnvelope.of_neighbour(envelope, header, body), now)
        except (Refused, MalformedEnvelope) as refused:
            self._outbox.forget(key)
            reason = refused.reason if isinstance(refused, Refused) else "malformed"
            return [Fail(call, FAILED, reason, str(refused), refused.hint)]
        latest = self._outbox.latest(row)
        self._calls.add_send(SendCall(call, {key: latest}))
        keyed = register_key({key: latest})
        return [*([keyed] if keyed else []), RecordSent(row), *actions]


class ControlRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A request from `sender` to the gateway of `host`. `fields` are extra envelope fields, such as `spawn_id`."""

    kind: str
    host: HostId
    sender: Entity
    body: bytes
    msg_id: MsgId
    trace_id: TraceId
    fields: tuple[tuple[str, object], ...] = ()
    is_live: bool = True
    """Whether the host must be online. If false, the broker queues the request."""


class ControlClient:
    """Sends control requests to any gateway, including this one."""

    def __init__(self, me: GatewayIdentity, immediate: ImmediateSender, control_server: ControlServer) -> None:
        self._me = me
        self._immediate = immediate
        self._control_server = control_server

    def send(self, call: int, request: ControlRequest, now: Now) -> list[Action]:
        """Send a request. `call` completes with the publish result; the receipt later updates the outbox."""
        if refused := self._immediate.check_sendable(call, request.kind, request.host, now, is_live=request.is_live):
            return [refused]
        envelope = message(
            self._me,
            request.kind,
            request.sender,
            request.host,
            msg_id=request.msg_id,
            trace_id=request.trace_id,
            expires_in_ms=default_lifetime_ms(request.kind),
            now=now,
            **dict(request.fields),
        )
        gid = gateway_of(self._me.fleet_id, request.host)
        return self._immediate.send(call, envelope, request.body, gid, request.host, self._control_server.accept, now)
