"""The relay's state machine: events in, ordered actions out.

    host ─► relay.<region>.<lane> ─► Sender ═► transit relays ═► Receiver ─► inbox or control queue
                                       ▲                            │
                                       └────────── BATCH_ACK ───────┘

The first relay writes the whole route into `hop.via`, so relays with different views of the network cannot form a loop.
A transit relay keeps no state. It drops a packet that it cannot pass on, and the sender retransmits on a new route.
If a broker will never accept a packet, the sender is told, since retransmitting would not help (`rejections`).

A `Relay` lasts for one session with the home broker. It needs no recovery, because every message that it has not
finished is still in a durable queue.
"""

from collections.abc import Iterable, Mapping

from fleettrio.core.model.actions import Ack
from fleettrio.core.model.tiers import Lane
from fleettrio.daemon.broker.port import RawDelivery
from fleettrio.daemon.regions.routing import model
from fleettrio.daemon.regions.routing.bindings import RemoteBindings
from fleettrio.daemon.regions.routing.context import Context
from fleettrio.daemon.regions.routing.fleet_sync import FleetFileSync
from fleettrio.daemon.regions.routing.home import HomePublisher
from fleettrio.daemon.regions.routing.links import Links
from fleettrio.daemon.regions.routing.linkstate import LinkStateDatabase
from fleettrio.daemon.regions.routing.packets import SignedPacket, read_hop, read_packet, verify_inner
from fleettrio.daemon.regions.routing.presence import PresenceFlood
from fleettrio.daemon.regions.routing.receiver import Receiver
from fleettrio.daemon.regions.routing.rejections import note_rejection, notice_for
from fleettrio.daemon.regions.routing.reports import Reports
from fleettrio.daemon.regions.routing.routes import RouteTable
from fleettrio.daemon.regions.routing.sender import CONTROL_WINDOW, POLL_S, Sender
from fleettrio.ids import Now
from fleettrio.wire import relay as wire
from fleettrio.wire.signing import Parsed


class Relay:
    """Forwards messages between one region's broker and the other regions."""

    def __init__(self, context: Context, stored: Mapping[str, str]) -> None:
        """`stored` holds the values of earlier `RecordSetting` actions."""
        self.context = context
        self.links = Links(context)
        self.link_state = LinkStateDatabase(context, self.links)
        self.table = RouteTable(context.region)
        self.bindings = RemoteBindings(context, stored)
        self._home = HomePublisher(context)
        self._reports = Reports(context, self._home)
        self._presence = PresenceFlood(context, self.links, self.link_state, self.bindings, self._home)
        self._receiver = Receiver(context, self.links, self.bindings, self._home, self._reports)
        self.fleet_sync = FleetFileSync(context, self.links, self.link_state, self._home)
        self._fleet = context.fleet
        self._senders: dict[tuple[str, Lane], Sender] = {}
        self._probe_at: float = context.now.mono

    @property
    def outbound(self) -> list[tuple[str, Lane]]:
        """The region and lane of each outbound queue."""
        return list(self._senders)

    def next_deadline(self) -> float:
        """Return the monotonic time by which `handle` must be called again, even without events."""
        return min(self._probe_at, self.context.now.mono + POLL_S / 2)

    def handle(self, events: Iterable[model.Event], now: Now) -> list[model.Action]:
        """Apply events, run whatever is due, and return the actions to execute in order."""
        context = self.context
        context.set_time(now)
        for event in events:
            self._apply(event)
        self._update_routes()
        self.fleet_sync.compare(self.table)
        self._presence.flush()
        self.bindings.declare_some()
        for region in self.bindings.host_counts:
            if region != context.region and (region, Lane.DATA) not in self._senders:
                for lane in Lane:
                    self._senders[region, lane] = Sender(
                        context, self.links, self.bindings, self._home, self._reports, region, lane
                    )
        busy = sum(sender.is_busy for (_, lane), sender in self._senders.items() if lane is Lane.CONTROL)
        for (region, _), sender in self._senders.items():
            path = () if self.fleet_sync.must_wait(region) else self.table.path_to(region)
            sender.advance(path, CONTROL_WINDOW // max(1, busy))
        return context.take_actions()

    def _apply(self, event: model.Event) -> None:
        match event:
            case model.PacketsArrived(deliveries):
                for delivery in deliveries:
                    self._on_packet(delivery)
                    self.context.emit(Ack(delivery.tag))
            case model.MessagesArrived(source, deliveries):
                self._senders[source.region, source.lane].on_messages(source.stream, deliveries)
            case model.PublishesSettled():
                self._on_settled(event)
            case model.PresenceArrived(deliveries):
                self._presence.on_local(deliveries)
            case model.DeadLettersArrived(deliveries):
                self._reports.on_dead_letters(deliveries)
            case model.RosterRead(hosts):
                self.bindings.reconcile(hosts)
            case model.FleetFileRead(file, is_fetched):
                self._apply_fleet(file)
                for sender in self._senders.values() if is_fetched else ():
                    sender.on_fetched()
            case model.ConnectionsChanged(connections):
                self.links.set_connections(connections)
            case model.Reconfigured(settings):
                self.context.set_settings(settings)
                self.links.reconfigure()
                self._probe_at = self.context.now.mono

    def _on_settled(self, event: model.PublishesSettled) -> None:
        self._home.on_results(event.results)
        for sent in event.rejected:
            self._report_rejection(sent)

    def _report_rejection(self, sent: model.SentPacket) -> None:
        note_rejection(self.context, self.links, sent)
        if (addressed := notice_for(self.context.region, sent)) is None:
            return
        notice, path = addressed
        if path == (self.context.region,):
            self._on_rejected(notice)
        else:
            self.links.send_along(notice, path)

    def _on_rejected(self, notice: wire.Rejected) -> None:
        if notice.of == wire.PresenceBatch.kind:
            self._presence.on_rejected()
            return
        for sender in self._senders.values():
            sender.on_rejected(notice)

    def _apply_fleet(self, file: bytes) -> None:
        before, self._fleet = self._fleet, self.context.fleet
        self.fleet_sync.on_installed(file)
        if self._fleet != before:
            self.context.clear_problems()
            self.links.apply_fleet()
            self.link_state.expire()
        if self._fleet.revoked != before.revoked:
            for sender in self._senders.values():
                sender.on_revocation()

    def _update_routes(self) -> None:
        settings, now = self.context.settings, self.context.now.mono
        if is_probe_round := now >= self._probe_at:
            self._probe_at = now + settings.probe_s
            self.links.start_probe_round()
            self.link_state.expire()
        self.fleet_sync.settle()
        if self.link_state.refresh(self.fleet_sync.digest) or is_probe_round:
            graph = self.link_state.graph
            self.table.update(graph, cost_aware=settings.cost_aware, ttl=settings.ttl, is_probe_round=is_probe_round)
        self.links.send_probes(self.link_state.versions)

    def _on_packet(self, delivery: RawDelivery) -> None:
        context = self.context
        signed, hop = read_packet(context, delivery), read_hop(delivery)
        if signed is None or hop is None or context.region in hop.path or len(hop.path) == wire.MAX_REGIONS:
            return
        packet = signed.packet
        if isinstance(packet, wire.Probe | wire.FleetSync) and packet.region in self.links.by_region and not hop.via:
            if isinstance(packet, wire.FleetSync):
                self.fleet_sync.on_file(packet)
                return
            self.links.note_probe(signed)
            self.fleet_sync.on_probe(packet)
        if not hop.via and (problem := self._problem_with(signed, hop)):
            context.note_problem(*problem)
            return
        if (link := self.links.by_region.get(hop.path[-1])) and link.trust_error:
            return
        if hop.via:
            self._on_transit(signed, hop)
        else:
            self._dispatch(signed, hop)
        if not isinstance(packet, wire.Probe):  # a neighbour also probes while it hears nothing from here
            self.links.note_activity(hop.path[-1])

    def _on_transit(self, signed: SignedPacket, hop: wire.Hop) -> None:
        """Pass a packet on. Its destination decides whether to trust it, so a stale fleet file here blocks no route."""
        packet = signed.packet
        if hop.path[-1] not in self.links.by_region or len(hop.path) + len(hop.via) > wire.MAX_TTL:
            return
        if self.links.forward(signed, hop) and isinstance(packet, wire.Batch):
            items = verify_inner(self.context, packet.messages)
            path = (*hop.path, self.context.region, *hop.via)
            self._reports.forwarded([item.envelope for item in items if isinstance(item, Parsed)], path)

    def _problem_with(self, signed: SignedPacket, hop: wire.Hop) -> tuple[str, str, str] | None:
        """Return the reason, description and remedy if this relay must not accept a packet."""
        me, host, region, to = self.context.host, signed.envelope.host, signed.packet.region, signed.envelope.to
        neighbour = region if isinstance(signed.packet, wire.Probe | wire.ProbeAck) else hop.path[-1]
        link = self.links.by_region.get(region)
        if signed.trust_error:
            hint = (
                f"check `fleettrio host list`: a relay needs a valid key and the report grant in the fleet file on {me}"
            )
            return (
                "untrusted-relay",
                f"{me} does not accept {host} as the relay of {region}: {signed.trust_error}",
                hint,
            )
        if neighbour not in self.links.by_region:
            text = f"region {neighbour} connects to this broker, but {me} has no link to it"
            return "unknown-neighbour", text, f"add a [[regions.link]] for {neighbour} on {me}"
        if link and link.settings.relay != host:
            text = f"the relay of {region} is {host}, but the link on {me} names {link.settings.relay}"
            return "wrong-neighbour", text, f"correct that link's `relay`, or `regions.name` on {host}"
        if to != self.context.region and not isinstance(signed.packet, wire.Flooded):
            text = f"{host} expects region {to} at this broker, but this is {self.context.region}"
            return "wrong-region", text, f"correct the link's `region` or `uris` on {host}"
        return None

    def _dispatch(self, signed: SignedPacket, hop: wire.Hop) -> None:
        packet, path = signed.packet, (*hop.path, self.context.region)
        match packet:
            case wire.Probe():
                self.links.on_probe(packet)
                self.link_state.on_probe(packet)
            case wire.ProbeAck():
                self.links.on_probe_ack(packet)
            case wire.LinkState():
                self.link_state.on_link_state(packet, signed, hop)
            case _ if packet.region != path[0] or signed.envelope.host != self.link_state.relay_of(packet.region):
                pass  # the region's link state has not arrived yet
            case wire.PresenceBatch():
                self._presence.on_batch(packet, signed, hop)
            case wire.Batch():
                self._receiver.on_batch(packet, path)
            case wire.BatchPoll():
                self._receiver.on_poll(packet, path)
            case wire.BatchAck() | wire.BatchMissing():
                if sender := self._senders.get((packet.region, Lane(packet.lane))):
                    sender.on_response(packet)
            case wire.Rejected():
                self._on_rejected(packet)
