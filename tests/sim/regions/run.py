"""Run one seed with five regions, whose links change their costs and fail while the hosts exchange messages."""

import functools
import itertools

from tests.sim.fault_plan import schedule_host_faults
from tests.sim.faults import FILE_FAULTS
from tests.sim.files.checker import settle
from tests.sim.regions.network import Network
from tests.sim.run import HEALING_S, heal, run_world, skip_past_expiry, start_workload
from tests.sim.world import World

NAMES = ("africa", "asia", "eu", "pacific", "us")
RTTS_MS = (4, 10, 12, 30, 35, 80, 200, 600)
BUSY_S = 45.0
HOST_FAULTS = {"crash", "crash-at-a-commit", "link-loss", "delay", "reorder", "restart", "partition", "freeze"}
"""The faults of the single-broker simulation that weaken none of its checks."""
LINK_FAULTS = (
    "cost-change",
    "cut",
    "silent",
    "packet-loss",
    "slow-data",
    "connections",
    "relay-crash",
    "full-queue",
    "rotation",
)


def run_regions(seed):
    return run_world(World(seed), _simulate)


async def _simulate(world):
    rng, network = world.rng, _random_network(world)
    hosts = list(network.values())
    sender = start_workload(world, hosts)
    world.faults.enabled &= HOST_FAULTS | FILE_FAULTS
    world.faults.is_healed = True
    await network.start()
    world.faults.is_healed = False
    for _ in range(20):
        world.after(rng.uniform(0, BUSY_S), sender.send_random)
    for _ in range(3):
        world.after(rng.uniform(0, BUSY_S), world.ask_question)
        source, target = rng.sample(hosts, 2)
        for _ in range(5):  # bursts between one pair reveal reordering
            at = rng.uniform(0, BUSY_S - 1)
            for _ in range(3):
                step = functools.partial(sender.send, source.parties[0], target.parties[1], 1_800)
                world.after(at + rng.random(), step)
    for _ in range(14):
        world.after(rng.uniform(0, BUSY_S), functools.partial(_inject, network, rng.choice(LINK_FAULTS)))
    schedule_host_faults(world, hosts, 0, BUSY_S)
    await world.pass_time(BUSY_S)
    for wire in network.wires.values():
        wire.state, wire.loss, wire.data_delay_s = "up", 0, 0
    for host in hosts:
        host.crash_chance = 0
        await host.start_relay()
    await heal(world, hosts)
    await world.pass_time(HEALING_S)
    await settle(world)
    violations = [*_check_routes(network), *_check_drained(network)]
    await skip_past_expiry(world, hosts)
    failures = [f"a message failed with {s.reason}" for s in world.history.statuses if s.reason in ("loop", "ttl")]
    return [*(f"loop: {loop}" for loop in (*network.loops, *failures)), *violations]


def _random_network(world):
    """Build one or two trees, and add links at random."""
    rng = world.rng
    names, tops = rng.sample(NAMES, len(NAMES)), rng.randint(1, 2)
    parents = {name: "" if index < tops else rng.choice(names[:index]) for index, name in enumerate(names)}
    pairs = [(a, b) for a, b in itertools.combinations(names, 2) if parents[b] in (a, "") or rng.random() < 0.4]
    rtts_ms = {tuple(rng.sample(pair, 2)): rng.choice(RTTS_MS) for pair in pairs}
    network = Network(world, parents, rtts_ms, cost_aware=rng.random() < 0.8)
    for region in network.values():
        region.configure_links(connections=rng.randint(1, 3))
    return network


async def _inject(network, fault):
    world, rng = network.world, network.world.rng
    wire, region = rng.choice(list(network.wires.values())), rng.choice(list(network.values()))
    world.faults.fault_counts[fault] += fault != "relay-crash"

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
        case "packet-loss":
            temporarily(wire, "loss", 0.3, 0)
        case "slow-data":
            temporarily(wire, "data_delay_s", 5, 0)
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
