"""A common first step for scenarios, and builders for signed messages that bypass the sender's core."""

import msgspec

from fleettrio.core.model import actions as do
from fleettrio.core.model.envelopes import control, message
from fleettrio.ids import Gid, Leaf, MsgId, WallMs
from fleettrio.wire.bodies import Failed, Injected, Outcome, OutcomeEntry, Question, QuestionItem
from fleettrio.wire.envelope import Envelope, Kind
from fleettrio.wire.signing import Parsed
from tests.support.core.builders import TRACE, Host


def send_task(alpha: Host, beta: Host, to: str = "worker@beta", **fields: object) -> tuple[MsgId, list[do.Action]]:
    """Send a message from alpha to beta's gateway, and return its msgId and beta's actions."""
    msg_id = alpha.send(to, **fields)  # type: ignore[arg-type]
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    return msg_id, beta.receive(alpha.signed(publish))


def signed_send(sender: Host, name: str, to: Gid, body: bytes = b"by hand", msg_id: MsgId | None = None) -> Parsed:
    """Build a signed SEND without going through the sender's core."""
    envelope = message(
        sender.gateway.settings.me,
        Kind.SEND,
        sender.entities[sender.gid(name)],
        to,
        msg_id=msg_id or sender.new_id(),
        trace_id=TRACE,
        expires_in_ms=3_600_000,
        now=sender.clock.now,
        depth=0,
    )
    return sender.sign(envelope, body)


def signed_query(kind: Kind, sender: Host, to: Host, *messages: tuple[MsgId, Gid, Leaf]) -> Parsed:
    """Build a QUERY or RECALL signed by `sender`."""
    expires_at = WallMs(sender.clock.wall + 3_600_000)
    items = tuple(QuestionItem(msg_id=m, gid=g, leaf=leaf, expires_at=expires_at) for m, g, leaf in messages)
    envelope = control(sender.gateway.settings.me, kind, to.name, trace_id=TRACE, now=sender.clock.now)
    return _signed(sender, envelope, Question(items=items).to_bytes())


def outcome(sender: Host, to: Host, *entries: tuple[MsgId, Gid, Leaf, str], reason: str = "") -> Parsed:
    """Build an OUTCOME signed by `sender`."""
    body = Outcome(
        fates=tuple(
            OutcomeEntry(msg_id=m, gid=g, leaf=leaf, state=state, reason=reason, at=WallMs(sender.clock.wall))
            for m, g, leaf, state in entries
        )
    )
    envelope = control(
        sender.gateway.settings.me, Kind.OUTCOME, to.name, trace_id=TRACE, now=sender.clock.now, re=entries[0][0]
    )
    return _signed(sender, envelope, body.to_bytes())


def failed(sender: Host, to: Host, msg_id: MsgId, gid: Gid, leaf: Leaf, reason: str = "overflow") -> Parsed:
    """Build a FAILED receipt signed by `sender`."""
    body = Failed(gid=gid, leaf=leaf, reason=reason, at=WallMs(sender.clock.wall))
    envelope = control(
        sender.gateway.settings.me, Kind.FAILED, to.name, trace_id=TRACE, now=sender.clock.now, re=msg_id
    )
    return _signed(sender, envelope, body.to_bytes())


def injected(sender: Host, to: Host, msg_id: MsgId, gid: Gid, leaf: Leaf) -> Parsed:
    """Build an INJECTED receipt signed by `sender`."""
    body = Injected(gid=gid, leaf=leaf, state="confirmed", via="tmux", at=WallMs(sender.clock.wall))
    envelope = control(
        sender.gateway.settings.me, Kind.INJECTED, to.name, trace_id=TRACE, now=sender.clock.now, re=msg_id
    )
    return _signed(sender, envelope, body.to_bytes())


def _signed(sender: Host, envelope: Envelope, body: bytes) -> Parsed:
    return sender.sign(msgspec.structs.replace(envelope, msg_id=sender.new_id()), body)
