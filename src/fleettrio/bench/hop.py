"""Throughput and CPU cost between two hosts, compared with plain AMQP clients (G5, G6, G7).

fleettrio runs as two daemons with default settings. A source keeps sends in flight on one daemon's socket, and a sink
counts messages at the other. Each message is signed, verified, deduplicated and committed with fsync on both hosts. A
peer is a publisher and a consumer process that use confirms and acknowledgements, but neither sign nor store.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from fleettrio import _accel
from fleettrio.bench.context import Context
from fleettrio.bench.environment import cores
from fleettrio.bench.hop_result import HopResult
from fleettrio.bench.host_pair import HostPair
from fleettrio.bench.peers import PEERS, Peer, PeerMissing, Peers, suspect
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.profiling import profile_hop
from fleettrio.bench.results import Goal, Row, at_most, failed_row, ratio_at_least, row
from fleettrio.bench.samples import Samples, alternate, ratios

__all__ = ("Rounds", "implementations", "measure", "run_rounds")

ROUND_S = 4.0
"""Target duration of a round, which determines its message count."""
_MIN_MESSAGES, _MAX_MESSAGES = 400, 20_000
_WARMUP = 1000
_RAW = "raw socket"
_TITLE = "throughput between two hosts, 1 KiB"
_COMPARISONS: dict[str, tuple[str, Goal | None]] = {
    "pika": ("G5", ratio_at_least(1.0)),
    "aio-pika": ("G5.aio-pika", ratio_at_least(3.5)),
    "aio-pika/uvloop": ("G5.uvloop", None),
    "FastStream": ("G5.stream", None),
    _RAW: ("G6", ratio_at_least(0.75)),
}
_PEER_ROWS = {
    _RAW: "hop.raw",
    "pika": "hop.pika",
    "aio-pika": "hop.aio-pika",
    "aio-pika/uvloop": "hop.uvloop",
    "FastStream": "hop.stream",
}


def implementations() -> tuple[str, ...]:
    """Return the available implementations: `compiled` if the extension is loaded, and always `pure`."""
    return ("compiled", "pure") if _accel.IMPLEMENTATION == "compiled" else ("pure",)


class Rounds:
    """Results per case, and error messages for the cases that failed."""

    def __init__(self) -> None:
        self.hops: dict[str, list[HopResult]] = {}
        self.failures: dict[str, str] = {}
        self.lanes: dict[str, str] = {}
        self.patterns: dict[str, str] = {}
        """A description of the send pattern used for each host pair."""

    def samples(self, case: str, metric: Callable[[HopResult], float]) -> Samples:
        return Samples(tuple(metric(hop) for hop in self.hops[case]))

    def failure_of(self, *cases: str) -> str:
        """Return the combined error messages of `cases`, or "" if all succeeded."""
        return "; ".join(self.failures[case] for case in cases if case in self.failures)


def measure(context: Context) -> Iterator[Row]:
    """Measure each implementation and each peer once per round, or profile if requested."""
    if context.profile is not None:
        yield from profile_hop(context, context.profile)
        return
    rounds = run_rounds(context, {name: HostPair(context, name) for name in implementations()}, PEERS.values())
    for implementation in implementations():
        yield from _our_rows(rounds, implementation)
    yield from _overhead_rows(rounds)
    yield from _peer_rows(rounds)


def run_rounds(context: Context, pairs: Mapping[str, HostPair], with_peers: Iterable[Peer]) -> Rounds:
    """Start the host pairs, measure them in alternation with the peers, and stop them.

    A case that fails is recorded in `Rounds.failures`.
    """
    rounds = Rounds()
    with contextlib.ExitStack() as stack:
        cases: dict[str, Callable[[], HopResult]] = {}
        for name, pair in pairs.items():
            stack.enter_context(pair)
            _warm_up(context, rounds, cases, name, functools.partial(_our_hop, pair))
            rounds.patterns[name], rounds.lanes[name] = pair.pattern, pair.lane
        peers = Peers(context)
        for peer in with_peers:
            _warm_up(context, rounds, cases, peer.name, functools.partial(_peer_hop, peers, peer))
        _run(context, rounds, cases)
    return rounds


def _our_hop(pair: HostPair, count: int) -> HopResult:
    return pair.hop(count, pattern=pair.best_pattern(_WARMUP))


def _peer_hop(peers: Peers, peer: Peer, count: int) -> HopResult:
    return peers.hop(peer, count, peers.best_window(peer, min(count, _WARMUP)))


def _warm_up(
    context: Context,
    rounds: Rounds,
    cases: dict[str, Callable[[], HopResult]],
    case: str,
    run: Callable[[int], HopResult],
) -> None:
    """Warm up a case and add it to `cases` with a message count that suits its rate, or record its failure."""
    context.progress.step(f"{case}: warming up")
    try:
        run(_WARMUP)
        rate = run(_WARMUP).rate
    except (MeasurementFailed, PeerMissing) as error:
        rounds.failures[case] = str(error)
        return
    rounds.hops[case] = []
    cases[case] = functools.partial(run, max(_MIN_MESSAGES, min(_MAX_MESSAGES, int(rate * ROUND_S))))


def _run(context: Context, rounds: Rounds, cases: dict[str, Callable[[], HopResult]]) -> None:
    def guarded(case: str) -> HopResult | None:
        context.progress.step(f"{case}: hop", _done(rounds), len(cases) * context.rounds)
        try:
            return cases[case]()
        except MeasurementFailed as error:
            rounds.failures[case] = f"{case}: {error}"
            return None

    for _, case, hop in alternate({case: functools.partial(guarded, case) for case in cases}, context.rounds):
        if hop is not None:
            rounds.hops[case].append(hop)
            cost = f"{hop.sending_us:.0f} + {hop.receiving_us:.0f} µs CPU per message"
            context.progress.step(f"{case}: {hop.rate:.0f} msg/s, {cost}", _done(rounds), len(cases) * context.rounds)


def _done(rounds: Rounds) -> int:
    return sum(len(hops) for hops in rounds.hops.values())


def _our_rows(rounds: Rounds, ours: str) -> Iterator[Row]:
    """Yield the rows of one implementation. `pure` is a portability fallback, so it has no goals."""
    labels: dict[str, Any] = {"implementation": ours, "lane": rounds.lanes.get(ours, ""), "fsync": "FULL"}
    for peer, (case, wanted) in _COMPARISONS.items():
        goal = wanted if ours == "compiled" else None
        if failure := rounds.failure_of(ours, peer):
            yield failed_row(case, _TITLE, "msg/s", failure, goal=goal, **labels)
            continue
        samples = rounds.samples(ours, _rate), rounds.samples(peer, _rate)
        extra = {**labels, "notes": [f"sent over {rounds.patterns[ours]}"] if case == "G5" else []}
        yield row(
            case, _TITLE, "msg/s", *samples, peer_name=peer, goal=goal, suspect=_is_suspect(rounds, peer), **extra
        )
    for case, title, limit, cpu in (
        ("G7", "sending daemon CPU per message", 80, _sending),
        ("G7.taking", "receiving daemon CPU per message", 120, _receiving),
    ):
        goal = at_most(limit) if ours == "compiled" else None
        if failure := rounds.failure_of(ours):
            yield failed_row(case, title, "µs", failure, goal=goal, **labels)
            continue
        pika = None if rounds.failure_of("pika") else rounds.samples("pika", cpu)
        yield row(
            case, title, "µs", rounds.samples(ours, cpu), pika, peer_name="pika" if pika else "", goal=goal, **labels
        )


def _overhead_rows(rounds: Rounds) -> Iterator[Row]:
    """Yield the overhead of the broker, source and sink, which share the daemons' cores."""
    ours, *_ = implementations()
    if rounds.failure_of(ours, "pika"):
        return
    pika = rounds.samples("pika", _rate)
    for case, title, cpu, baseline in (
        ("room.broker", "broker CPU per message", _broker, rounds.samples("pika", _broker)),
        ("room.programs", "source and sink CPU per message", _programs, None),
    ):
        yield row(case, title, "µs", rounds.samples(ours, cpu), baseline, peer_name="pika" if baseline else "")
    title = f"upper bound if the daemons used no CPU, on {cores()} cores"
    yield row("room.hop", title, "msg/s", rounds.samples(ours, _without_daemons), pika, peer_name="pika")


def _peer_rows(rounds: Rounds) -> Iterator[Row]:
    """Yield each peer's own throughput relative to the raw socket."""
    title = "peer throughput"
    for name in PEERS:
        case = _PEER_ROWS[name]
        if failure := rounds.failure_of(name):
            yield failed_row(case, title, "msg/s", failure)
            continue
        sending, receiving = rounds.samples(name, _sending), rounds.samples(name, _receiving)
        cost = f"{name}, {sending.median:.0f} + {receiving.median:.0f} µs CPU per message"
        raw = None if name == _RAW or rounds.failure_of(_RAW) else rounds.samples(_RAW, _rate)
        yield row(
            case,
            title,
            "msg/s",
            rounds.samples(name, _rate),
            raw,
            peer_name=_RAW if raw else "",
            suspect=_is_suspect(rounds, name),
            notes=[cost],
        )


def _is_suspect(rounds: Rounds, peer: str) -> bool:
    if rounds.failure_of(peer, _RAW):
        return False
    return suspect(PEERS[peer], ratios(rounds.samples(peer, _rate), rounds.samples(_RAW, _rate)).median)


def _rate(hop: HopResult) -> float:
    return hop.rate


def _sending(hop: HopResult) -> float:
    return hop.sending_us


def _receiving(hop: HopResult) -> float:
    return hop.receiving_us


def _broker(hop: HopResult) -> float:
    return hop.broker_us


def _programs(hop: HopResult) -> float:
    return hop.programs_us


def _without_daemons(hop: HopResult) -> float:
    """Return the messages per second at which the broker, source and sink alone would saturate all cores."""
    return 1e6 * cores() / (hop.broker_us + hop.programs_us)
