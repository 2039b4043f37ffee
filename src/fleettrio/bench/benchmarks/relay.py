"""Throughput of one relay link compared with the direct hop, and the relays' memory with a backlog.

The relayed case has four daemons with default settings: two end hosts and two relays, in two virtual hosts of one node.

All four share the cores. For the backlog, the far relay is killed first, and restarted once every message is queued.
"""

from collections.abc import Iterator

from fleettrio.bench.benchmarks.many_agents import rss_mib
from fleettrio.bench.context import Context
from fleettrio.bench.hop_result import cpu_s
from fleettrio.bench.host_pair import HostPair
from fleettrio.bench.results import Row, at_most, ratio_at_least, row
from fleettrio.bench.samples import Samples, interleaved
from fleettrio.config.regions import RegionsSection
from fleettrio.testing.regions import Region, RegionFleet
from fleettrio.testing.waiting import wait_until

_WARMUP, _COUNT, _BACKLOG = 1_000, 10_000, 10_000


def measure(context: Context) -> Iterator[Row]:
    yield from _throughput(context)
    yield from _memory(context)


def _two_regions(context: Context) -> RegionFleet:
    regions = Region("eu", ["alpha"], parent="us"), Region("us", ["beta"])
    settings = {"probe_s": RegionsSection().probe_s}
    return RegionFleet(context.broker(), *regions, settings=settings, proxied=False, fleet_id="bench", more="")


def _throughput(context: Context) -> Iterator[Row]:
    fleet, costs = _two_regions(context), []
    with HostPair(context) as direct, HostPair(context, fleet=fleet) as relayed:
        patterns = {pair: pair.best_pattern(_WARMUP) for pair in (direct, relayed)}
        relays = [fleet.relay(region).pid for region in fleet.sections]

        def rate(pair: HostPair) -> float:
            context.progress.step(f"{_COUNT} messages, {'direct' if pair is direct else 'relayed'}")
            before = sum(map(cpu_s, relays))
            result = pair.hop(_COUNT, pattern=patterns[pair])
            if pair is relayed:
                relays_us = 1e6 * (sum(map(cpu_s, relays)) - before) / _COUNT
                costs.append((relays_us, result.sending_us + result.receiving_us))
            pair.wait_indexed()
            return result.rate

        rates = interleaved({"relayed": lambda: rate(relayed), "direct": lambda: rate(direct)}, context.rounds)
    title, goal = "throughput across one relay link, 1 KiB", ratio_at_least(0.4)
    yield row("relay.rate", title, "msg/s", *rates.values(), peer_name="direct", goal=goal, fsync="FULL")
    cpu = map(Samples, zip(*costs, strict=True))
    yield row("relay.cpu", "CPU of both relays per message", "µs", *cpu, peer_name="end hosts", fsync="FULL")


def _memory(context: Context) -> Iterator[Row]:
    fleet, peaks = _two_regions(context), []
    near, far = fleet.relay("eu"), fleet.relay("us")

    def restore_link() -> None:
        wait_until("the link is down", lambda: fleet.status("eu").links[0].state == "down")
        wait_until("the backlog", lambda: sum(queue.messages for queue in fleet.status("eu").backlogs) >= _BACKLOG)
        peaks.append(rss_mib(near.pid, peak=True))
        far.up()

    with HostPair(context, fleet=fleet) as pair:
        context.progress.step(f"a backlog of {_BACKLOG}")
        far.kill()
        pair.hop(_BACKLOG, when_sent=restore_link)
        peaks.append(max(rss_mib(relay.pid, peak=True) for relay in (near, far)))
    for name, title, peak in (
        ("relay.memory", f"peak relay memory with {_BACKLOG} messages queued for a dead link", peaks[0]),
        ("relay.memory.drain", "peak memory of either relay while that backlog drains", peaks[1]),
    ):
        yield row(name, title, "MiB", Samples((peak,)), goal=at_most(150), fsync="FULL")
