"""Throughput and latency as a function of messages in flight, body size and inbox count.

The set-up is that of `hop`: two hosts with default settings, connected through the broker. Where it applies, the peer
is pika, which neither signs nor stores messages. `fleettrio bench plot` draws the curves.

One parameter varies at a time, from bodies of 1 KiB and 256 messages in flight. More messages in flight make larger
batches until the CPU is saturated; after that, only latency grows.
"""

import contextlib
import dataclasses
import functools
from collections.abc import Callable, Iterator, Mapping

from fleettrio.bench.benchmarks.hop import implementations
from fleettrio.bench.benchmarks.many_agents import open_inboxes
from fleettrio.bench.context import Context
from fleettrio.bench.hop_result import HopResult
from fleettrio.bench.host_pair import BODY, HostPair
from fleettrio.bench.peers import PEERS, PeerMissing, Peers
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Row, failed_row, row
from fleettrio.bench.samples import Samples, alternate, quantile
from fleettrio.bench.traffic import SendPattern
from fleettrio.testing.waiting import wait_until

_MAX_ROUNDS = 3
"""A few rounds suffice, because the shape of a curve matters more than any single point."""
_WARMUP = 500
_DEFAULT_PATTERN = SendPattern(4, 64)
_MAX_READERS = 100
"""Maximum number of inboxes that receive messages. Each needs a connection, and the daemon accepts 256."""
_TIMEOUT_S = 120.0
_PEER = PEERS["pika"]


@dataclasses.dataclass(frozen=True, slots=True)
class Point:
    """One point on a curve. `count` is the number of messages per round, chosen to take a second or two."""

    size: int
    count: int
    body: int = BODY
    pattern: SendPattern = _DEFAULT_PATTERN

    @property
    def in_flight(self) -> int:
        return self.pattern.connections * self.pattern.in_flight * self.pattern.group


_LOAD = (
    Point(1, 60, pattern=SendPattern(1, 1)),
    Point(8, 400, pattern=SendPattern(1, 8)),
    Point(64, 2_000, pattern=SendPattern(1, 64)),
    Point(256, 4_000, pattern=_DEFAULT_PATTERN),
)
_BODIES = (
    Point(100, 4_000, 100),
    Point(1_024, 4_000, 1_024),
    Point(16_384, 1_500, 16_384),
    Point(262_144, 150, 262_144),
)
_INBOXES = tuple(Point(size, 3_000) for size in (1, 10, 100, 1_000))


@dataclasses.dataclass(frozen=True, slots=True)
class Curve:
    """A series of points. `at` is the varied parameter's key in `Row.at`."""

    at: str
    title: str
    points: tuple[Point, ...]


LOAD = Curve("in flight", "1 KiB, N messages in flight", _LOAD)
BODY_SIZE = Curve("body", "N bytes, 256 in flight", _BODIES)
INBOXES = Curve("inboxes", "1 KiB, N inboxes, 256 in flight", _INBOXES)


def measure(context: Context) -> Iterator[Row]:
    with contextlib.ExitStack() as stack:
        pairs = {name: stack.enter_context(HostPair(context, name)) for name in implementations()}
        for pair in pairs.values():
            pair.hop(_WARMUP)
        for curve in (LOAD, BODY_SIZE):
            yield from _measure_curve(context, curve, pairs)
    yield from _measure_inboxes(context)


def _measure_curve(context: Context, curve: Curve, pairs: Mapping[str, HostPair]) -> Iterator[Row]:
    """Measure every point once per round, for each implementation and for the peer."""
    peers = Peers(context)
    cases: dict[tuple[str, int], Callable[[], HopResult]] = {}
    for point in curve.points:
        for name, pair in pairs.items():
            cases[name, point.size] = functools.partial(
                pair.indexed_hop, point.count, body=point.body, pattern=point.pattern
            )
        cases[_PEER.name, point.size] = functools.partial(
            peers.hop, _PEER, point.count, min(point.in_flight, point.count), point.body
        )
    results = _hops(context, curve, cases)
    for point in curve.points:
        for name, pair in pairs.items():
            yield from _rows(curve, point, pair, results[name, point.size], results[_PEER.name, point.size])


def _measure_inboxes(context: Context) -> Iterator[Row]:
    """Measure one pair of hosts while adding inboxes to the receiver."""
    with HostPair(context, implementations()[0], agents=0) as pair:
        for point in INBOXES.points:
            context.progress.step(f"{point.size} inboxes")
            pair.grow(point.size)
            wait_until(f"{point.size} open inboxes", functools.partial(_are_open, pair, point.size), _TIMEOUT_S)
            run = functools.partial(
                pair.indexed_hop,
                point.count,
                body=point.body,
                pattern=point.pattern,
                readers=min(point.size, _MAX_READERS),
            )
            key = (pair.implementation, point.size)
            yield from _rows(INBOXES, point, pair, _hops(context, INBOXES, {key: run})[key], "")


def _are_open(pair: HostPair, inboxes: int) -> bool:
    """Check whether `inboxes` agent inboxes are open, in addition to the operator's."""
    return open_inboxes(pair.beta) > inboxes


def _hops(
    context: Context, curve: Curve, cases: Mapping[tuple[str, int], Callable[[], HopResult]]
) -> dict[tuple[str, int], list[HopResult] | str]:
    """Return each case's results per round, or an error message if it failed."""
    rounds = min(context.rounds, _MAX_ROUNDS)
    results: dict[tuple[str, int], list[HopResult] | str] = {case: [] for case in cases}
    names = {f"{name}, {size} {curve.at}": (name, size) for name, size in cases}

    def guarded(name: str) -> HopResult | str:
        done = sum(len(hops) for hops in results.values() if not isinstance(hops, str))
        context.progress.step(name, done, len(cases) * rounds)
        try:
            return cases[names[name]]()
        except (MeasurementFailed, PeerMissing) as error:
            return str(error)

    for _, name, hop in alternate({name: functools.partial(guarded, name) for name in names}, rounds):
        hops = results[names[name]]
        if isinstance(hop, str):
            results[names[name]] = hop
        elif not isinstance(hops, str):
            hops.append(hop)
    return results


def _rows(
    curve: Curve, point: Point, pair: HostPair, ours: list[HopResult] | str, theirs: list[HopResult] | str
) -> Iterator[Row]:
    """Yield the throughput and latency rows of one point, even if the peer failed."""
    labels = pair.labels
    labels["at"] = {curve.at: float(point.size)}
    row_id = f"curve.{curve.at.replace(' ', '-')}.{point.size}"
    if isinstance(ours, str):
        yield failed_row(row_id, curve.title, "msg/s", ours, **labels)
        return
    peer = None if isinstance(theirs, str) else Samples(tuple(hop.rate for hop in theirs))
    rates = Samples(tuple(hop.rate for hop in ours))
    yield row(row_id, curve.title, "msg/s", rates, peer, peer_name=_PEER.name if peer else "", **labels)
    for name, share, label in (("p50", 0.5, "median"), ("p99", 0.99, "p99")):
        latencies = Samples(tuple(1e3 * quantile(hop.latencies, share) for hop in ours))
        yield row(f"{row_id}.{name}", f"{curve.title}, latency: {label}", "ms", latencies, **labels)
