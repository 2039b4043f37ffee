"""What quality of service gains and costs: ping times during floods, and throughput with and without it."""

from __future__ import annotations

from collections.abc import Iterator

from fleettrio.bench.context import Context
from fleettrio.bench.hop import implementations, run_rounds
from fleettrio.bench.host_pair import PATTERNS, HostPair
from fleettrio.bench.patches import WITHOUT_QOS
from fleettrio.bench.results import Row, at_most, failed_row, ratio_at_least, row
from fleettrio.bench.samples import Samples
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.flood import FLOODS, flood_through_proxy

__all__ = ("measure",)

_WITH, _WITHOUT = "with QoS", "without QoS"


def measure(context: Context) -> Iterator[Row]:
    for name in FLOODS:
        yield _ping_row(context, name)
    yield _cost_row(context)


def _ping_row(context: Context, name: str) -> Row:
    case, title, goal = f"qos.{name}", f"slowest ping during a flood, {FLOODS[name].link}", at_most(1000)
    context.progress.step(title)
    with Fleet(context.broker(), "alpha", "beta", more="") as fleet:
        result = flood_through_proxy(fleet, FLOODS[name])
    if result.problems or not result.pings_ms:
        return failed_row(case, title, "ms", "; ".join(sorted(result.problems)) or "no ping was measured", goal=goal)
    notes = [f"{len(result.pings_ms)} pings, median {Samples(tuple(result.pings_ms)).median:.0f} ms"]
    return row(case, title, "ms", Samples((max(result.pings_ms),)), goal=goal, notes=notes, fsync="FULL")


def _cost_row(context: Context) -> Row:
    title, goal = "throughput between two hosts, 1 KiB", ratio_at_least(0.9)
    pairs = {
        name: HostPair(context, implementations()[0], patch=patch, pattern=PATTERNS[-1])  # enough to fill the window
        for name, patch in ((_WITH, ""), (_WITHOUT, WITHOUT_QOS))
    }
    rounds = run_rounds(context, pairs, ())
    if failure := rounds.failure_of(*pairs):
        return failed_row("qos.hop", title, "msg/s", failure, goal=goal)
    ours, baseline = (rounds.samples(name, lambda hop: hop.rate) for name in pairs)
    return row("qos.hop", title, "msg/s", ours, baseline, peer_name=_WITHOUT, goal=goal, fsync="FULL")
