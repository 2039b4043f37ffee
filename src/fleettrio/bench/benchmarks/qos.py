"""Ping times during floods, and the throughput that quality of service and encryption each cost.

A flood is 240 messages of 256 KiB from 24 clients, or 24 messages through a proxy that shares 2 Mbit/s fairly between
one host's connections. It runs once, and both hosts ping each other until it has arrived. A link with one shared queue
would add that queue's delay to the pings.

Throughput is compared with two patched pairs of daemons. One has a single lane and no window. The other sends messages
and receipts unencrypted, which no setting allows.
"""

import contextlib
import functools
from collections.abc import Iterator
from typing import NamedTuple

from fleettrio.bench.context import Context
from fleettrio.bench.host_pair import PATTERNS, HostPair
from fleettrio.bench.patches import WITHOUT_ENCRYPTION, WITHOUT_QOS
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Goal, Row, at_most, failed_row, ratio_at_least, row
from fleettrio.bench.samples import Samples, interleaved
from fleettrio.daemon.store.integrity import open_read_only
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.flood import FLOODS, flood_through_proxy


class _Variant(NamedTuple):
    id: str
    patch: str
    goal: Goal


_TITLE = "throughput between two hosts, 1 KiB"
_OURS, _NO_QOS, _UNENCRYPTED = "unchanged", "without QoS", "unencrypted"
_VARIANTS = {
    _NO_QOS: _Variant("qos.hop", WITHOUT_QOS, ratio_at_least(0.9)),
    _UNENCRYPTED: _Variant("qos.encryption", WITHOUT_ENCRYPTION, ratio_at_least(0.85)),
}
_ORDER = (_NO_QOS, _OURS, _UNENCRYPTED)
"""Each variant runs directly before or after the hosts that it is compared with."""
_WARMUP, _COUNT = 2_000, 10_000
_PATTERN = PATTERNS[-1]
"""Keeps enough sends in flight to fill the data lane's window."""


def measure(context: Context) -> Iterator[Row]:
    for name in FLOODS:
        yield _ping_row(context, name)
    yield from _cost_rows(context)


def _ping_row(context: Context, name: str) -> Row:
    case, title, goal = f"qos.{name}", f"slowest ping during a flood, {FLOODS[name].link}", at_most(1000)
    context.progress.step(title)
    with Fleet(context.broker(), "alpha", "beta", more="") as fleet:
        result = flood_through_proxy(fleet, FLOODS[name])
    if result.problems or not result.pings_ms:
        return failed_row(case, title, "ms", "; ".join(sorted(result.problems)) or "no ping was measured", goal=goal)
    notes = [f"{len(result.pings_ms)} pings, median {Samples(tuple(result.pings_ms)).median:.0f} ms"]
    return row(case, title, "ms", Samples((max(result.pings_ms),)), goal=goal, notes=notes, fsync="FULL")


def _cost_rows(context: Context) -> Iterator[Row]:
    """Alternate between unchanged hosts and a patched pair for each variant."""
    patches = {_OURS: "", **{name: variant.patch for name, variant in _VARIANTS.items()}}

    def rate(name: str) -> float:
        context.progress.step(f"{_COUNT} messages, {name}")
        return pairs[name].indexed_hop(_COUNT, pattern=_PATTERN).rate

    with contextlib.ExitStack() as stack:
        pairs = {name: stack.enter_context(HostPair(context, patch=patch)) for name, patch in patches.items()}
        try:
            for name, pair in pairs.items():
                pair.indexed_hop(_WARMUP, pattern=_PATTERN)
                _check_encryption(pair, name)
            rates = interleaved({name: functools.partial(rate, name) for name in _ORDER}, context.rounds)
        except MeasurementFailed as error:
            yield from (failed_row(one.id, _TITLE, "msg/s", str(error), goal=one.goal) for one in _VARIANTS.values())
            return
    for name, one in _VARIANTS.items():
        yield row(one.id, _TITLE, "msg/s", rates[_OURS], rates[name], peer_name=name, goal=one.goal, fsync="FULL")


def _check_encryption(pair: HostPair, name: str) -> None:
    """Raise `MeasurementFailed` unless the hosts encrypted every message, or none in the unencrypted variant."""
    with open_read_only(pair.alpha.paths.store) as connection:
        (encrypted,) = connection.execute("SELECT count(*) FROM outbox WHERE wire_leaf != leaf").fetchone()
    if encrypted != (expected := 0 if name == _UNENCRYPTED else _WARMUP):
        raise MeasurementFailed(f"{name}: {encrypted} messages were encrypted instead of {expected}")
