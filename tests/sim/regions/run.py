"""The hosts are in several regions, whose links change their costs and fail while the hosts exchange messages."""

import functools
import itertools
import math

from tests.sim.faults import SELECTABLE
from tests.sim.feature import DirectOwner, Feature, revision
from tests.sim.regions.member import Member
from tests.sim.regions.network import DISCOVERY_S, DaemonRelay, Network, Region
from tests.sim.run import run_features
from tests.sim.world import World

NAMES = ("africa", "asia", "eu", "pacific", "us")
RTTS_MS = (4, 10, 12, 30, 35, 80, 200, 600)
HOST_FAULTS = {"crash", "crash-at-a-commit", "link-loss", "delay", "reorder", "restart", "partition", "freeze"}
"""The faults of the single-broker simulation that weaken none of its checks."""
LINK_FAULTS = (
    "cost-change",
    "cut",
    "silent",
    "packet-loss",
    "slow-data",
    "small-broker",
    "connections",
    "relay-crash",
    "full-queue",
    "rotation",
)
WIRE_FAULTS = {
    "packet-loss": ("loss", 0.3, 0),
    "slow-data": ("data_delay_s", 5, 0),
    "small-broker": ("max_messages", 1, math.inf),
}
"""The attribute of `Wire` that each changes, its value during the fault, and its normal value."""


def run_regions(seed):
    return run_features(World(seed), (_FiveRegions,))


class Relays(Feature):
    """The first two hosts are relays, and each other host is in the region of either."""

    name = "relays"
    excluded_faults = frozenset(SELECTABLE) - HOST_FAULTS
    discovery_s, busy_s = DISCOVERY_S, 45.0
    link_faults = 6

    def __init__(self, stage):
        super().__init__(stage)
        self.network = self._new_network()
        self._has_key_files = not isinstance(stage.owner, DirectOwner)
        self._faults = [kind for kind in LINK_FAULTS if kind != "rotation" or not self._has_key_files]
        self.world.faults.enabled |= set(self._faults)
        for name in self.network.sections:
            stage.grants[name].add("report")
        if not self._has_key_files:
            stage.owner = self

    def _new_network(self):
        return _random_network(self.world, self.stage.names[:2])

    def create_fleet(self):
        return self.network.create_fleet(self.stage.grants)

    async def revise(self, withdrawn, granted, revoked):
        self.world.hosts[0].revise(**revision(self.network.fleet, withdrawn, granted, revoked))

    def host_part(self, name):
        is_relay = name in self.network.sections
        if self._has_key_files:
            return (DaemonRelay, {}) if is_relay else None
        return Region if is_relay else Member, {"network": self.network}

    def prepare(self):
        rng, network = self.world.rng, self.network
        for host in self.world.hosts:
            if host.name in network.sections:
                host.join(network)
                host.configure_links(connections=rng.randint(1, 3))
            else:
                host.broker = rng.choice(list(network.brokers.values()))

    async def on_started(self, host):
        if host.name in self.network:
            await host.start_relay()

    def schedule(self):
        rng = self.world.rng
        for _ in range(self.link_faults):
            at = rng.uniform(0, self.stage.busy_s)
            self.world.after(at, functools.partial(_inject, self.network, rng.choice(self._faults)))

    async def heal(self):
        for wire in self.network.wires.values():
            wire.state, wire.loss, wire.data_delay_s = "up", 0, 0
            wire.max_messages = math.inf
        for region in self.network.values():
            region.crash_chance = 0
            await region.start_relay()

    async def check_settled(self):
        return [*_check_routes(self.network), *_check_drained(self.network)]

    def check_expired(self):
        reasons = [status.reason for status in self.world.history.statuses if status.reason in ("loop", "ttl")]
        failures = [f"a message failed with {reason}" for reason in reasons]
        return [f"loop: {loop}" for loop in (*self.network.loops, *failures)]

    def touches(self, message):
        source, target = (self.stage.hosts[party.host].broker for party in (message.sender, message.to))
        return source is not target and message.kind != "COORD" and self.world.history.was_delivered(message)


class _FiveRegions(Relays):
    """Five relays, which are also the only hosts."""

    link_faults = 14

    def _new_network(self):
        network = _random_network(self.world, NAMES)
        self.stage.names, self.stage.grants = tuple(network.sections), {name: set() for name in network.sections}
        return network

    def schedule(self):
        world, rng, sender = self.world, self.world.rng, self.stage.sender
        for _ in range(20):
            self.stage.at_random(sender.send_random)
        for _ in range(3):
            self.stage.at_random(world.ask_question)
            source, target = rng.sample(world.hosts, 2)
            for _ in range(5):  # bursts between one pair reveal reordering
                at = rng.uniform(0, self.busy_s - 1)
                for _ in range(3):
                    step = functools.partial(sender.send, source.parties[0], target.parties[1], 1_800)
                    world.after(at + rng.random(), step)
        super().schedule()


def _random_network(world, regions):
    """Build one or two trees, and add links at random."""
    rng = world.rng
    names, tops = rng.sample(regions, len(regions)), rng.randint(1, 2)
    parents = {name: "" if index < tops else rng.choice(names[:index]) for index, name in enumerate(names)}
    pairs = [(a, b) for a, b in itertools.combinations(names, 2) if parents[b] in (a, "") or rng.random() < 0.4]
    rtts_ms = {tuple(rng.sample(pair, 2)): rng.choice(RTTS_MS) for pair in pairs}
    return Network(world, parents, rtts_ms, cost_aware=rng.random() < 0.8)


async def _inject(network, fault):
    world, rng = network.world, network.world.rng
    wire, region = rng.choice(list(network.wires.values())), rng.choice(list(network.values()))
    if fault != "relay-crash" and not world.faults.fires_scheduled(fault):  # each crash counts when it occurs
        return

    def temporarily(target, name, value, normal):
        async def restore():
            setattr(target, name, normal)

        setattr(target, name, value)
        world.after(rng.uniform(1, 30), restore)

    match fault:
        case "cost-change":
            wire.rtt_s = rng.choice(RTTS_MS) / 1000
        case "cut" | "silent":
            temporarily(wire, "state", fault, "up")
        case "packet-loss" | "slow-data" | "small-broker":
            temporarily(wire, *WIRE_FAULTS[fault])
        case "connections":
            region.configure_links(connections=rng.randint(1, 8))
        case "relay-crash":
            temporarily(region, "crash_chance", 0.01, 0)
        case "rotation":
            await region.rotate()
        case "full-queue":
            inboxes = [queue for name, queue in region.broker.queues.items() if name.startswith(("agent.", "control."))]
            temporarily(rng.choice(inboxes), "force_full", True, False)


def _check_routes(network):
    """Compare each route with the best of all simple paths, by the links' true round-trip times."""
    rtts = {pair: wire.rtt_s * 1000 for (a, b), wire in network.wires.items() for pair in ((a, b), (b, a))}
    parents = {name: region.section.parent for name, region in network.items()}

    def cost(path):
        return sum(rtts.get(pair, float("inf")) for pair in itertools.pairwise(path))

    for source, target in itertools.permutations(network, 2):
        path = network[source].relay.table.path_to(target)
        between = [name for name in network if name not in (source, target)]
        best = min(cost((source, *via, target)) for n in range(4) for via in itertools.permutations(between, n))
        if network[source].section.cost_aware:
            is_right = cost(path) - best <= max(0.2 * cost(path), 5) + 2  # costs are measured and rounded
        else:
            is_right = all(
                parents[a] == b or parents[b] == a or parents[a] == parents[b] == ""
                for a, b in itertools.pairwise(path)
            )
        if not path or not is_right:
            yield f"route: {source} to {target} settled on {path} at {cost(path):.0f} ms; the best is {best:.0f} ms"


def _check_drained(network):
    for region in network.values():
        yield from (f"problem: {region.name} reports {problem}" for problem in region.problems)
        for name, queue in region.broker.queues.items():
            if name.startswith("relay.") and queue.ready:
                yield f"backlog: {name} in {region.name} is not empty"
