"""Simulated regions and the links between them."""

from collections import Counter

import msgspec

from fleettrio.config.regions import LinkSection, RegionsSection
from fleettrio.core.model.topology import fleet_file_key
from fleettrio.daemon.routing import model
from fleettrio.daemon.routing.status import describe_relay
from fleettrio.daemon.routing.topology import RELAY
from fleettrio.wire.fleetfile import read_fleet
from fleettrio.wire.relay import Hop
from tests.sim.broker import Broker
from tests.sim.regions.member import Member, signed
from tests.sim.regions.relay import RelayProcess, Wire
from tests.support.core.builders import fleet_of


class RegionBroker(Broker):
    def __init__(self, network, name):
        super().__init__(network.world, name)
        self._network, self.fleet_files = network, []

    def distribute(self, file):
        self.fleet_files.append(file)
        for member in self._network.members:
            if member.broker is self:
                member.install(file)

    def route(self, message):
        """Exempt a relay's dead letters from delivery. Their outcomes must still be true."""
        if message.headers.get("dead", "").startswith("inbox-full"):
            self._world.history.record_drop(message.headers["fleet"])
        if message.routing_key == fleet_file_key():
            self.distribute(message.body)
        return super().route(message)


class Region(Member):
    """A broker, and a host with the region's name. The host's gateway and relay crash independently."""

    def __init__(self, network, name, settings):
        super().__init__(network, name)
        self.section = settings
        self.broker = RegionBroker(network, name)
        self.stored = {}
        self.relay_process = None
        self.crash_chance = 0.0
        """The probability that the relay crashes before any one action."""
        self.install_s, self.can_install = 0.3, True
        """How long the relay takes to notice a new fleet file by itself, and whether it can apply one at all."""

    def install(self, file):
        super().install(file)
        if relay := self.relay_process:
            self.world.after(self.install_s, relay.notice_fleet_file)

    @property
    def relay(self):
        return self.relay_process.relay

    @property
    def problems(self):
        return [problem.reason for problem in describe_relay(self.relay, {}, {}).problems]

    async def start_relay(self):
        self.relay_process = self.relay_process or RelayProcess(self)

    def crash_relay(self, seconds):
        """Kill the relay, and restart it after `seconds`."""
        if self.relay_process:
            self.world.faults.fault_counts["relay-crash"] += 1
            self.relay_process.die()
            self.relay_process = None
            self.world.after(seconds, self.start_relay)

    def configure(self, **changes):
        self.section = msgspec.structs.replace(self.section, **changes)
        if self.relay_process:
            self.relay_process.post(model.Reconfigured(self.section))

    def configure_links(self, **changes):
        self.configure(link=tuple(msgspec.structs.replace(link, **changes) for link in self.section.link))


class Network(dict):
    """The regions by name. `rtts_ms` has a key (dialler, neighbour) for each link."""

    def __init__(self, world, parents, rtts_ms, others=(), **settings):
        self.world = world
        self.wires = {pair: Wire(rtt_ms / 1000) for pair, rtt_ms in rtts_ms.items()}
        self.fleet = read_fleet(signed(fleet_of((*parents, *others), reporters=parents)), pinned_owner=None)
        """The owner's latest revision."""
        self.members = []
        self.loops = []
        self.published = Counter()
        """The number of publishes by region, connection and kind."""
        self._sent = set()
        for name, parent in parents.items():
            links = [LinkSection(region=b, relay=b, uris=("memory:",)) for a, b in rtts_ms if a == name]
            links += [LinkSection(region=a, relay=a) for a, b in rtts_ms if b == name]
            section = RegionsSection(name=name, parent=parent, link=tuple(links), **settings)
            self[name] = Region(self, name, section)

    def wire(self, one, other):
        return self.wires.get((one, other)) or self.wires[other, one]

    def count(self, region, kind):
        return sum(count for key, count in self.published.items() if (key[0], key[2]) == (region, kind))

    def observe(self, region, connection, message):
        """Record a loop if a trail repeats a region, or if a relay forwards the same routed packet twice."""
        kind = "dead letter" if "dead" in message.headers else message.headers.get("kind", "fleet file")
        self.published[region.name, connection, kind] += 1
        path = (
            Hop.from_bytes(message.headers["hop"]).path
            if message.exchange == RELAY and "hop" in message.headers
            else ()
        )
        if len(set(path)) < len(path) or (
            kind.startswith("BATCH") and (region.name, message.headers["sig"]) in self._sent
        ):
            self.loops.append(f"{kind} returned to {region.name} by {' > '.join(path)}")
        self._sent.add((region.name, message.headers.get("sig")))

    async def start(self):
        """Start every host and relay, and wait until the hosts know each other's agents."""
        for region in self.values():
            await region.start()
            await region.start_relay()
        await self.world.pass_time(13)
