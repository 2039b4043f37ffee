"""Send packets to neighbours, and probe the links to them.

The relay that has a link's `uris` publishes and consumes at the neighbour's broker. The other relay uses its own.

Invariants:
1. A link comes up when it has a data connection and a probe is answered. It goes down when the neighbour has sent
   neither an answer nor traffic for three probe intervals. On a slow link, answers can queue behind traffic.
2. Packets with the same lane and stripe keep their order on a link, unless its connections change.
3. A link may lose any packet. Streams retransmit, and everything else is periodic.
4. A link is down while the fleet file does not allow its neighbour to relay.
"""

import math

import msgspec

from fleettrio.config.broker import BrokerSettings
from fleettrio.config.regions import LinkSection, RegionsSection
from fleettrio.core.model.tiers import Lane
from fleettrio.daemon.broker.port import CONTENT_TYPE, RawPublish
from fleettrio.daemon.regions.routing.context import Context
from fleettrio.daemon.regions.routing.model import HOME, Connection, Publish, SentPacket
from fleettrio.daemon.regions.routing.packets import SignedPacket, relay_trust_error, sign_packet
from fleettrio.daemon.regions.routing.routes import Graph, Path
from fleettrio.daemon.regions.routing.topology import RELAY, home_key, link_key
from fleettrio.wire.headers import table_for
from fleettrio.wire.relay import MAX_REGIONS, Batch, BatchPoll, Hop, Packet, Probe, ProbeAck, Version

MISSED_PROBES = 3
MIN_TIMEOUT_S = 3.0
"""Keeps a short probe interval from taking down a link with a long round trip."""
RTT_WEIGHT = 0.5


def wanted_connections(section: RegionsSection) -> dict[Connection, BrokerSettings]:
    """Return the sessions that a relay keeps open with its neighbours' brokers."""
    return {
        Connection(link.region, lane, index): settings
        for link in section.link
        if (settings := link.settings())
        for lane, count in ((Lane.CONTROL, 1), (Lane.DATA, link.connections))
        for index in range(count)
    }


class Link(msgspec.Struct):
    """The state of one configured link."""

    settings: LinkSection
    connections: tuple[int, ...] = ()
    """The indexes of the open data connections."""
    rtt_s: float | None = None
    """The moving average of the round-trip time, or None until a probe is answered."""
    received_at: float = -math.inf
    last_answered: int = -1
    """`Probe.sent` of the latest probe that was answered."""
    trust_error: str = ""
    """Why the fleet file does not allow the neighbour to relay."""
    probe: SignedPacket | None = None
    """The neighbour's latest probe, trusted or not."""
    probed_at: float = -math.inf
    unanswered_since: float = math.inf
    """When the neighbour's probes began to arrive without any answer to this relay's."""

    @property
    def is_up(self) -> bool:
        return self.rtt_s is not None and bool(self.connections) and not self.trust_error

    @property
    def cost(self) -> int:
        """The round-trip time in milliseconds, at least 1, or 0 if the link is down."""
        return max(1, round((self.rtt_s or 0) * 1000)) if self.is_up else 0


class Links:
    """The links of one relay."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._open: frozenset[Connection] = frozenset()
        self._probe_due: set[str] = set()
        self.by_region: dict[str, Link] = {}
        self.reconfigure()

    def reconfigure(self) -> None:
        """Apply the current settings. A link to the same relay keeps its state."""
        before, self.by_region = self.by_region, {}
        for settings in self._context.settings.link:
            link = before.get(settings.region)
            if link is None or link.settings.relay != settings.relay:
                link = Link(settings)
            link.settings = settings
            self.by_region[settings.region] = link
        self.set_connections(self._open)
        self.apply_fleet()

    def apply_fleet(self) -> None:
        """Apply the current fleet file, and schedule the probes that announce it."""
        for link in self.by_region.values():
            link.trust_error = relay_trust_error(self._context.fleet, link.settings.relay)
        self._probe_due.update(self.by_region)

    def failure(self, region: str) -> tuple[str, str]:
        """Return a code for why a link is down and the reason for a refusal, as far as they are known."""
        link = self.by_region[region]
        if link.is_up:
            return "", ""
        probe = link.probe if self._context.now.mono - link.probed_at <= self.timeout_s else None
        if error := link.trust_error or (probe.trust_error if probe else ""):
            return "neighbour-refused", error
        if probe and isinstance(probe.packet, Probe) and probe.packet.refuses:
            return "refused-by-neighbour", probe.packet.refuses
        return "unanswered" if probe and link.probed_at - link.unanswered_since >= MIN_TIMEOUT_S else "", ""

    def set_connections(self, connections: frozenset[Connection]) -> None:
        """Record the open sessions, and schedule a probe to tell each neighbour that is affected."""
        self._open = connections
        for region, link in self.by_region.items():
            data = sorted(one.index for one in connections if one.region == region and one.lane is Lane.DATA)
            usable = tuple(data) if Connection(region, Lane.CONTROL) in connections else ()
            if link.settings.uris and usable != link.connections:
                link.connections = usable
                link.rtt_s = link.rtt_s if usable else None
                self._probe_due.add(region)

    def costs(self) -> dict[str, int]:
        """Return the cost of each link that is up."""
        return {region: link.cost for region, link in self.by_region.items() if link.is_up}

    # --- sending

    def send_along(self, packet: Packet, path: Path) -> None:
        """Sign a packet and send it along `path`, which starts at this region."""
        hop = Hop(path=path[:1], ttl=len(path) - 2, via=path[2:])
        self.send(path[1], sign_packet(self._context, packet, path[-1]), hop)

    def forward(self, signed: SignedPacket, hop: Hop) -> bool:
        """Send a packet in transit to its next waypoint, and return whether that was possible."""
        link = self.by_region.get(hop.via[0])
        if link is None or not link.is_up or not hop.ttl:
            return False
        self.send(hop.via[0], signed, Hop(path=(*hop.path, self._context.region), ttl=hop.ttl - 1, via=hop.via[1:]))
        return True

    def flood(self, signed: SignedPacket, graph: Graph, visited: Path = ()) -> None:
        """Send a packet to every neighbour that it has not visited, except those that get enough copies."""
        path = (*visited, self._context.region)
        for region in self.costs():
            if region not in path and len(path) < MAX_REGIONS and graph.floods(signed.packet.region, path[-1], region):
                self.send(region, signed, Hop(path=path))

    def send(self, region: str, signed: SignedPacket, hop: Hop) -> None:
        """Send a packet to a neighbour. A batch and its polls share a connection; all else uses the control lane."""
        link, packet = self.by_region.get(region), signed.packet
        if link is None:
            return
        lane, index = Lane.CONTROL, 0
        if isinstance(packet, Batch | BatchPoll) and packet.lane == Lane.DATA:
            if not link.connections:
                return
            lane, index = Lane.DATA, link.connections[packet.seq % len(link.connections)]
        message = RawPublish(
            id=self._context.next_serial(),
            exchange=RELAY,
            routing_key=home_key(lane) if link.settings.uris else link_key(region, lane, index),
            mandatory=False,
            persistent=False,
            expiration_ms=packet.lifetime_ms,
            content_type=CONTENT_TYPE,
            headers=table_for(signed.header, signed.sig, hop=hop.to_bytes(), hints={"kind": packet.kind}),
            body=signed.body,
        )
        connection = Connection(region, lane, index) if link.settings.uris else Connection(HOME, lane)
        sent = SentPacket(packet, region, hop, is_trusted=not signed.trust_error)
        self._context.emit(Publish(connection, (message,), may_drop=True, sent=sent))

    # --- probing

    @property
    def timeout_s(self) -> float:
        return max(MIN_TIMEOUT_S, MISSED_PROBES * self._context.settings.probe_s)

    def start_probe_round(self) -> None:
        """Take down the links that have fallen silent, and schedule a probe on every link."""
        for link in self.by_region.values():
            if self._context.now.mono - link.received_at > self.timeout_s:
                link.rtt_s = None
        self._probe_due.update(self.by_region)

    def send_probes(self, known: tuple[Version, ...]) -> None:
        """Send the scheduled probes. `known` lists the link state that this relay holds."""
        context = self._context
        due, self._probe_due = self._probe_due, set()
        for region in sorted(due & self.by_region.keys()):
            link = self.by_region[region]
            failure, reason = self.failure(region)
            probe = Probe(
                region=context.region,
                nonce=context.nonce,
                sent=int(context.now.mono * 1e6),
                connections=link.connections if link.settings.uris else (),
                known=known,
                fleet=context.fleet.digest,
                refuses=reason if failure == "neighbour-refused" else "",
            )
            self.send_along(probe, (context.region, region))

    def note_activity(self, region: str) -> None:
        if link := self.by_region.get(region):
            link.received_at = self._context.now.mono

    def note_probe(self, signed: SignedPacket) -> None:
        """Record a neighbour's probe for diagnosis, whether or not it is trusted."""
        link, now = self.by_region[signed.packet.region], self._context.now.mono
        if now - link.probed_at > self.timeout_s or link.unanswered_since > now:
            link.unanswered_since = now
        link.probe, link.probed_at = signed, now

    def on_probe(self, probe: Probe) -> None:
        region, link = self._context.region, self.by_region[probe.region]
        self.send_along(ProbeAck(region=region, nonce=probe.nonce, sent=probe.sent), (region, probe.region))
        if not link.settings.uris:
            link.connections = probe.connections
            if link.rtt_s is None:  # the neighbour has just connected
                self._probe_due.add(probe.region)

    def on_probe_ack(self, ack: ProbeAck) -> None:
        link, now = self.by_region[ack.region], self._context.now.mono
        sample = now - ack.sent / 1e6
        if ack.nonce == self._context.nonce and ack.sent > link.last_answered and sample >= 0:
            link.last_answered, link.unanswered_since = ack.sent, math.inf
            link.rtt_s = sample if link.rtt_s is None else RTT_WEIGHT * sample + (1 - RTT_WEIGHT) * link.rtt_s
