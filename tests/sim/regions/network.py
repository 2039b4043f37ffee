"""Simulated regions and the links between them."""

from collections import Counter

import msgspec

from fleettrio.config.regions import LinkSection, RegionsSection
from fleettrio.core.model.topology import fleet_file_key
from fleettrio.daemon.regions.routing import model
from fleettrio.daemon.regions.routing.status import describe_relay
from fleettrio.daemon.regions.routing.topology import RELAY
from fleettrio.wire.fleetfile import read_fleet
from fleettrio.wire.relay import Hop
from tests.sim.broker import Broker
from tests.sim.host import Host
from tests.sim.membership.member import KEY_REFUSALS
from tests.sim.regions.member import Member, signed
from tests.sim.regions.relay import RelayProcess, Wire
from tests.support.core.builders import FLEET, fleet_of

DISCOVERY_S = 13.0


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


class RelayHost(Host):
    """A host that runs the relay of the region with its name. Subclasses supply its `signer` and its fleet `file`."""

    relay_process = None
    crash_chance = 0.0
    """The probability that the relay crashes before any one action."""
    install_s, can_install = 0.3, True
    """How long the relay takes to notice a new fleet file by itself, and whether it can apply one at all."""

    def join(self, network):
        self.network, self.section, self.broker = network, network.sections[self.name], network.brokers[self.name]
        self.stored = {}
        network[self.name] = self

    def on_installed(self):
        if relay := self.relay_process:
            self.world.after(self.install_s, relay.notice_fleet_file)

    def fetch_fleet_file(self, then):
        """Install the files that wait on the broker, and then call `then`."""
        then()

    def on_journal(self, entry):
        """Observe what the relay records of a message."""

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
            self.relay_process.die()
            self.relay_process = None
            self.world.after(seconds, self.start_relay)

    def configure(self, **changes):
        self.section = msgspec.structs.replace(self.section, **changes)
        if self.relay_process:
            self.relay_process.post(model.Reconfigured(self.section))

    def configure_links(self, **changes):
        self.configure(link=tuple(msgspec.structs.replace(link, **changes) for link in self.section.link))


class Region(RelayHost, Member):
    """A relay whose fleet file needs no daemon, so that its gateway and relay crash independently."""

    def install(self, file):
        super().install(file)
        self.on_installed()


class DaemonRelay(RelayHost):
    """A relay for a `tests.sim.membership.member.Member`. It shares the daemon's keys and files, and ends with it."""

    @property
    def signer(self):
        return self.process.rotator.signer(FLEET)

    @property
    def file(self):
        return self.paths.fleet_file.read_bytes()

    async def start_relay(self):
        if self.process and self.process.links[0].current:
            await super().start_relay()
        else:
            self.world.after(0.5, self.start_relay)

    def on_process_exit(self):
        self.crash_relay(0.5)
        super().on_process_exit()

    def fetch_fleet_file(self, then):
        process = self.process

        async def fetch():
            try:
                if session := process.links[0].current:
                    await process.distributor.fetch(session.path.control)
            finally:
                if not process.is_dead:
                    then()

        process.schedule(0, fetch)

    def on_journal(self, entry):
        """A message under a retired key fails in transit, and a relay may not report that. Its outcome must be true."""
        history, hosts = self.world.history, {host.name: host for host in self.world.hosts}
        if entry.reason.startswith(KEY_REFUSALS) and hosts[entry.peer].has_rotated:
            history.dropped |= {one.number for one in history.messages.values() if one.msg_id == entry.msg_id}

    async def reinstall(self, key, fleet_file):
        self.stored = {}
        await super().reinstall(key, fleet_file)


class Network(dict):
    """The relays by name, once they have joined. `rtts_ms` has a key (dialler, neighbour) for each link."""

    def __init__(self, world, parents, rtts_ms, **settings):
        self.world = world
        self.wires = {pair: Wire(rtt_ms / 1000) for pair, rtt_ms in rtts_ms.items()}
        self.brokers = {name: RegionBroker(self, name) for name in parents}
        self.sections = {}
        self.members = []
        self.loops = []
        self.published = Counter()
        """The number of publishes by region, connection and kind."""
        self._sent = set()
        for name, parent in parents.items():
            links = [LinkSection(region=b, relay=b, uris=("memory:",)) for a, b in rtts_ms if a == name]
            links += [LinkSection(region=a, relay=a) for a, b in rtts_ms if b == name]
            self.sections[name] = RegionsSection(name=name, parent=parent, link=tuple(links), **settings)

    def create_fleet(self, grants):
        """Sign a file for the hosts in `grants`. `fleet` is the owner's latest revision from then on."""
        self.fleet = read_fleet(signed(fleet_of(grants, reporters=self.sections, grants=grants)), pinned_owner=None)
        return self.fleet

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
