"""Flood presence messages to every region.

Flooding needs no route, so hosts stay online while the relays are still detecting a failed link.

A gateway would take a late heartbeat for a wrong clock, an overtaken one for a stale epoch, and an old one of its own
for a copied key. Relays therefore drop expired and overtaken presence, and never return it to its region.
"""

from collections.abc import Sequence

from fleettrio.core.model.actions import Ack
from fleettrio.core.model.tiers import Lane
from fleettrio.daemon.broker.port import RawDelivery
from fleettrio.daemon.regions.routing.bindings import RemoteBindings
from fleettrio.daemon.regions.routing.context import Context
from fleettrio.daemon.regions.routing.home import HomePublisher
from fleettrio.daemon.regions.routing.links import Links
from fleettrio.daemon.regions.routing.linkstate import LinkStateDatabase
from fleettrio.daemon.regions.routing.packets import (
    SignedPacket,
    batch_length,
    encapsulate,
    is_expired,
    sign_packet,
    verify_deliveries,
    verify_inner,
)
from fleettrio.wire.envelope import Kind
from fleettrio.wire.relay import Hop, InnerMessage, PresenceBatch
from fleettrio.wire.signing import Parsed, Refusal

FLUSH_INTERVAL_S = 0.25
ALONE_S = 3600.0
"""The time for which each presence message gets a packet of its own, after a broker has rejected a packet."""


class PresenceFlood:
    """Exports this region's presence, and imports that of the others."""

    def __init__(
        self,
        context: Context,
        links: Links,
        link_state: LinkStateDatabase,
        bindings: RemoteBindings,
        home: HomePublisher,
    ) -> None:
        self._context = context
        self._links = links
        self._link_state = link_state
        self._bindings = bindings
        self._home = home
        self._latest: dict[str, tuple[int, int]] = {}
        self._unsent: list[InnerMessage] = []
        self._flush_at = 0.0
        self._alone_until = 0.0

    def on_local(self, deliveries: Sequence[RawDelivery]) -> None:
        """Queue the presence of local hosts. A message with a `hop` header is one that this relay imported."""
        context = self._context
        local = verify_deliveries(context, [delivery for delivery in deliveries if not delivery.headers.hop])
        self._unsent += map(encapsulate, self._accept(local, context.region))
        context.emit(*(Ack(delivery.tag) for delivery in deliveries))

    def flush(self) -> None:
        """Flood the queued presence. The rate limit makes the hosts of a large region share packets."""
        context, epoch = self._context, self._link_state.epoch
        if context.now.mono < self._flush_at:
            return
        while self._unsent:
            count = 1 if context.now.mono < self._alone_until else batch_length(self._unsent)
            self._flush_at = context.now.mono + FLUSH_INTERVAL_S
            first, self._unsent = tuple(self._unsent[:count]), self._unsent[count:]
            batch = PresenceBatch(region=context.region, epoch=epoch, seq=context.next_serial(), messages=first)
            self._links.flood(sign_packet(context, batch, context.region), self._link_state.graph)

    def on_rejected(self) -> None:
        """Stop combining presence. The next heartbeats replace what was lost."""
        self._alone_until = self._context.now.mono + ALONE_S

    def on_batch(self, batch: PresenceBatch, signed: SignedPacket, hop: Hop) -> None:
        """Flood and publish another region's batch, unless a later one has arrived."""
        epoch, seq = self._latest.get(batch.region, (0, 0))
        if batch.epoch != self._link_state.epoch_of(batch.region) or (batch.epoch == epoch and batch.seq <= seq):
            return
        self._latest[batch.region] = batch.version
        self._links.flood(signed, self._link_state.graph, hop.path)
        header = Hop(path=(*hop.path, self._context.region)).to_bytes()
        items = self._accept(verify_inner(self._context, batch.messages), batch.region)
        self._home.publish(
            Lane.CONTROL, [self._home.prepare(item.envelope, encapsulate(item), header) for item in items]
        )

    def _accept(self, items: Sequence[Parsed | Refusal], region: str) -> list[Parsed]:
        """Return the valid presence messages, after learning their addresses."""
        context, accepted = self._context, []
        for item in items:
            if isinstance(item, Refusal):
                if item.envelope is not None and item.reason != "revoked":
                    text = f"{item.host} in region {region} is not relayed: {item.reason} at {context.host}"
                    context.note_problem("untrusted-host", text, f"import the current fleet file on {context.host}")
            elif item.envelope.kind == Kind.PRESENCE and not is_expired(context, item.envelope):
                self._bindings.learn(item, region)
                accepted.append(item)
        return accepted
