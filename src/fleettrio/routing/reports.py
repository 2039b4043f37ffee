"""Journal forwarded messages, and report those that cannot be forwarded to their senders.

Invariants:
1. A report is a FAILED receipt under the `report` grant, so a receipt from the recipient overrides it.
2. A message leaves its queue only after the broker has settled its report.
3. A failed message goes to the fleet's dead-letter queue, unless its inbox was full or missing. That is the same as
   within one region.
4. A broadcast is not reported, because a relay does not know which members it failed to reach.
"""

from __future__ import annotations

from collections.abc import Sequence

from fleettrio.broker.port import RawDelivery
from fleettrio.core.model.actions import Ack, AppendJournal, Reject
from fleettrio.core.model.envelopes import gateway_of
from fleettrio.core.model.tiers import Lane
from fleettrio.core.state.outcomes import REFUSED
from fleettrio.ids import Gid, HostId, Leaf, Tag
from fleettrio.routing.context import Context
from fleettrio.routing.home import HomePublisher
from fleettrio.routing.packets import verify_deliveries
from fleettrio.routing.routes import Path
from fleettrio.wire.bodies import Failed
from fleettrio.wire.deaths import read_deaths
from fleettrio.wire.envelope import MESSAGE_KINDS, Envelope, Kind, default_lifetime_ms
from fleettrio.wire.relay import InnerMessage
from fleettrio.wire.signing import Parsed

__all__ = ("INBOX_FULL", "UNROUTABLE", "Reports")

INBOX_FULL, UNROUTABLE = "inbox-full", "unroutable"
_TRACKED_KINDS = MESSAGE_KINDS - {Kind.COORD} | {Kind.SPAWN, Kind.STOP, Kind.PAUSE}
"""The kinds whose sender waits for an outcome."""


class Reports:
    """Records what happened to each message at this relay."""

    def __init__(self, context: Context, home: HomePublisher) -> None:
        self._context = context
        self._home = home

    def refusal(self, reason: str) -> str:
        """Return the FAILED reason for a message that this relay does not trust."""
        return f"{REFUSED}{reason} at {self._context.host}"[:64]

    def forwarded(self, envelopes: Sequence[Envelope], path: Path) -> None:
        route = " > ".join(path)
        for envelope in envelopes:
            self._journal("relayed", envelope, self._context.region, route)

    def fail(self, tag: Tag, envelope: Envelope, leaf: Leaf, reason: str, detail: str) -> None:
        """Report a failure if the sender tracks the message, then remove the message from its queue."""
        context = self._context
        self._journal("relay-failed", envelope, reason, detail)
        if envelope.kind not in _TRACKED_KINDS or (gid := self._recipient(envelope)) is None:
            context.emit(Ack(tag))
            return
        body = Failed(gid=gid, leaf=leaf, reason=reason, detail=detail, at=context.now.wall).to_bytes()
        receipt, header, sig = context.sign(
            Kind.FAILED, envelope.host, body, default_lifetime_ms(Kind.FAILED), envelope.trace_id, envelope.msg_id
        )
        settle = Ack(tag) if reason in (INBOX_FULL, UNROUTABLE) else Reject(tag)
        message = receipt, InnerMessage(fleet=header, sig=sig, body=body), b""
        self._home.publish(Lane.CONTROL, [message], lambda _: context.emit(settle))

    def on_dead_letters(self, deliveries: Sequence[RawDelivery]) -> None:
        """Report the messages that expired in an outbound queue. Rejected ones have been reported already."""
        for delivery, item in zip(deliveries, verify_deliveries(self._context, deliveries), strict=True):
            death = next(iter(read_deaths(delivery.headers.x_death)), None)
            if not isinstance(item, Parsed) or death is None or death.reason != "expired":
                self._context.emit(Reject(delivery.tag))
            elif item.envelope.kind == Kind.BROADCAST and delivery.headers.hop:
                self._context.emit(Ack(delivery.tag))
            else:
                self.fail(delivery.tag, item.envelope, item.leaf, "expired", f"in {death.queue[:120]}")

    def _recipient(self, envelope: Envelope) -> Gid | None:
        if envelope.kind not in MESSAGE_KINDS:
            return gateway_of(self._context.fleet_id, HostId(envelope.to))
        return None if envelope.kind == Kind.BROADCAST else Gid(envelope.to)

    def _journal(self, what: str, envelope: Envelope, reason: str, detail: str) -> None:
        if envelope.kind in _TRACKED_KINDS:
            subject = envelope.msg_id, self._recipient(envelope), envelope.trace_id, envelope.host
            self._context.emit(AppendJournal(what, *subject, reason, detail))
