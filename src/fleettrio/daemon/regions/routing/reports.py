"""Journal forwarded messages, and dispose of those that cannot be forwarded.

Invariants:
1. A report is a FAILED receipt under the `report` grant, so a receipt from the recipient overrides it.
2. A message is not reported if another copy may have arrived. Nor is a broadcast, because a relay does not know which
   members missed it. The sender learns these outcomes by QUERY and RECALL.
3. A failed message joins the fleet's dead letters, unless its sender is told that the inbox was full or missing.
4. A receipt that its host's queue refuses is retried for an hour, since the gateway that sent it has had its confirm.
   A host that was away for longer queries its open messages when it returns.
5. A message leaves its queue only after the broker has settled everything that replaces it.
"""

from collections.abc import Iterable, Sequence

import msgspec

from fleettrio.core.fleet.link import BROKER_REJECTED
from fleettrio.core.model.actions import Ack, AppendJournal, Reject
from fleettrio.core.model.envelopes import gateway_of
from fleettrio.core.model.kinds import QUERYABLE_KINDS
from fleettrio.core.model.tiers import Lane
from fleettrio.core.model.topology import CONTROL, OPS, REPORTED_KEY
from fleettrio.core.state.outcomes import REFUSED
from fleettrio.daemon.broker.port import PublishStatus, RawDelivery, RawPublish
from fleettrio.daemon.regions.routing.context import Context
from fleettrio.daemon.regions.routing.home import HomePublisher
from fleettrio.daemon.regions.routing.model import Declare
from fleettrio.daemon.regions.routing.packets import encapsulate, verify_deliveries
from fleettrio.daemon.regions.routing.routes import Path
from fleettrio.daemon.regions.routing.topology import RELAY, RETRY, retry_queue
from fleettrio.ids import Gid, HostId, Leaf, Tag
from fleettrio.wire.bodies import Failed
from fleettrio.wire.deaths import read_deaths
from fleettrio.wire.envelope import MESSAGE_KINDS, RECEIPT_KINDS, Envelope, Kind, default_lifetime_ms
from fleettrio.wire.relay import InnerMessage
from fleettrio.wire.signing import Parsed

BROKER_FAILURES = {
    PublishStatus.NACKED: "inbox-full",
    PublishStatus.UNROUTABLE: "unroutable",
    PublishStatus.UNAVAILABLE: "queue-unavailable",
    PublishStatus.REJECTED: BROKER_REJECTED,
}
RETRY_DELAY_MS, RETRY_LIMIT_MS = 30_000, 3_600_000
MAX_IN_DOUBT = 32_768


class Reports:
    """Records what happened to each message at this relay."""

    def __init__(self, context: Context, home: HomePublisher) -> None:
        self._context = context
        self._home = home
        self._started_at = context.now.wall
        self._in_doubt: dict[Leaf, None] = {}
        queue, binding = retry_queue()
        context.emit(Declare((queue,), (binding,)))

    def refusal(self, reason: str) -> str:
        """Return the FAILED reason for a message that this relay does not trust."""
        return f"{REFUSED}{reason} at {self._context.host}"[:64]

    def forwarded(self, envelopes: Sequence[Envelope], path: Path) -> None:
        route = " > ".join(path)
        for envelope in envelopes:
            self._journal("relayed", envelope, self._context.region, route)

    def mark_in_doubt(self, leaves: Iterable[Leaf]) -> None:
        """Record that a copy of each message was sent, and that its result will never be known."""
        self._in_doubt.update(dict.fromkeys(leaves))
        while len(self._in_doubt) > MAX_IN_DOUBT:
            del self._in_doubt[next(iter(self._in_doubt))]

    def refuse(self, delivery: RawDelivery, envelope: Envelope, leaf: Leaf, reason: str) -> None:
        """Report and reject an untrusted message."""
        reports = self._report(delivery, envelope, leaf, self.refusal(reason), "")
        self._home.publish(Lane.CONTROL, reports, lambda _: self._context.emit(Reject(delivery.tag)))

    def fail(self, delivery: RawDelivery, item: Parsed, reason: str, detail: str) -> None:
        """Remove a verified message from its queue."""
        context, envelope, replace = self._context, item.envelope, msgspec.structs.replace
        publishes = self._report(delivery, envelope, item.leaf, reason, detail)
        copy, by_broker = self._home.prepare(envelope, encapsulate(item)), reason in BROKER_FAILURES.values()
        if envelope.kind in RECEIPT_KINDS and by_broker and self._is_recent(envelope):
            publishes.append(self._delayed(copy))
        elif envelope.kind in QUERYABLE_KINDS and not (by_broker and publishes):
            cause = "rejected" if reason.startswith(REFUSED) else reason
            headers = {**copy.headers, "dead": f"{cause} {delivery.queue} {context.now.wall} {context.host}"}
            address = {"exchange": OPS, "routing_key": REPORTED_KEY}
            publishes.append(replace(copy, **address, persistent=True, expiration_ms=0, headers=headers))
        self._replace(delivery.tag, publishes)

    def on_dead_letters(self, deliveries: Sequence[RawDelivery]) -> None:
        """Handle the messages that expired in the relay's queues, and pass rejected ones to the fleet's reporter."""
        for delivery, item in zip(deliveries, verify_deliveries(self._context, deliveries), strict=True):
            death = next(iter(read_deaths(delivery.headers.x_death)), None)
            if not isinstance(item, Parsed) or death is None or death.reason != "expired":
                self._context.emit(Reject(delivery.tag))
            elif death.queue == RETRY:
                copy = self._home.prepare(item.envelope, encapsulate(item))
                self._replace(delivery.tag, [copy] if self._is_recent(item.envelope) else [])
            elif item.envelope.kind == Kind.BROADCAST and delivery.headers.hop:
                self._context.emit(Ack(delivery.tag))
            else:  # dead-lettering hides whether the message had been delivered to a relay
                original = msgspec.structs.replace(delivery, queue=death.queue[:120], redelivered=True)
                self.fail(original, item, "expired", f"in {original.queue}")

    def _replace(self, tag: Tag, publishes: Sequence[RawPublish]) -> None:
        def settle(results: list[PublishStatus]) -> None:
            refused = [one for one, result in zip(publishes, results, strict=True) if result in BROKER_FAILURES]
            if not refused:
                self._context.emit(Ack(tag))
            elif all(one.exchange == CONTROL for one in refused):
                self._replace(tag, [self._delayed(receipt) for receipt in refused])
            else:
                self._context.emit(Reject(tag))

        self._home.publish(Lane.CONTROL, publishes, settle)

    def _is_recent(self, receipt: Envelope) -> bool:
        return abs(self._context.now.wall - receipt.ts) < RETRY_LIMIT_MS

    def _delayed(self, receipt: RawPublish) -> RawPublish:
        address = {"exchange": RELAY, "routing_key": RETRY}
        return msgspec.structs.replace(receipt, id=self._context.next_serial(), **address, expiration_ms=RETRY_DELAY_MS)

    def _report(
        self, delivery: RawDelivery, envelope: Envelope, leaf: Leaf, reason: str, detail: str
    ) -> list[RawPublish]:
        """Journal a failure, and return its report if it should have one."""
        context = self._context
        self._journal("relay-failed", envelope, reason, detail)
        may_have_arrived = leaf in self._in_doubt or (delivery.redelivered and envelope.ts < self._started_at)
        if may_have_arrived or envelope.kind not in QUERYABLE_KINDS or (gid := self._recipient(envelope)) is None:
            return []
        body = Failed(gid=gid, leaf=leaf, reason=reason, detail=detail, at=context.now.wall).to_bytes()
        receipt, header, sig = context.sign(
            Kind.FAILED, envelope.host, body, default_lifetime_ms(Kind.FAILED), envelope.trace_id, envelope.msg_id
        )
        return [self._home.prepare(receipt, InnerMessage(fleet=header, sig=sig, body=body))]

    def _recipient(self, envelope: Envelope) -> Gid | None:
        if envelope.kind not in MESSAGE_KINDS:
            return gateway_of(self._context.fleet_id, HostId(envelope.to))
        return None if envelope.kind == Kind.BROADCAST else Gid(envelope.to)

    def _journal(self, what: str, envelope: Envelope, reason: str, detail: str) -> None:
        if envelope.kind in QUERYABLE_KINDS:
            subject = envelope.msg_id, self._recipient(envelope), envelope.trace_id, envelope.host
            self._context.emit(AppendJournal(what, *subject, reason, detail))
