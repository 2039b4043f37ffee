"""Ping times during floods, and throughput with and without quality of service."""

from __future__ import annotations

from collections.abc import Iterator

from fleettrio.bench.context import Context
from fleettrio.bench.host_pair import PATTERNS, HostPair
from fleettrio.bench.patches import WITHOUT_QOS
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Row, at_most, failed_row, ratio_at_least, row
from fleettrio.bench.samples import Samples, interleaved
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.flood import FLOODS, flood_through_proxy

__all__ = ("measure",)

_WITH, _WITHOUT = "with QoS", "without QoS"
_WARMUP, _COUNT = 2_000, 10_000
_PATTERN = PATTERNS[-1]
"""Keeps enough sends in flight to fill the data lane's window."""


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

    def rate(pair: HostPair, name: str) -> float:
        context.progress.step(f"{_COUNT} messages, {name}")
        return pair.hop(_COUNT, pattern=_PATTERN).rate

    with HostPair(context) as ours, HostPair(context, patch=WITHOUT_QOS) as baseline:
        cases = {_WITH: lambda: rate(ours, _WITH), _WITHOUT: lambda: rate(baseline, _WITHOUT)}
        try:
            for pair in (ours, baseline):
                pair.hop(_WARMUP, pattern=_PATTERN)
            rates = interleaved(cases, context.rounds)
        except MeasurementFailed as error:
            return failed_row("qos.hop", title, "msg/s", str(error), goal=goal)
    return row("qos.hop", title, "msg/s", *rates.values(), peer_name=_WITHOUT, goal=goal, fsync="FULL")
