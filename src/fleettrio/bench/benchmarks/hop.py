"""Throughput and CPU cost between two hosts, compared with the equal-guarantees baseline and plain AMQP clients.

fleettrio runs as two daemons with default settings. A source keeps sends in flight on one daemon's socket, and a sink
counts messages at the other. Each message is encrypted, signed, verified, deduplicated and committed with fsync on both
hosts. A peer is a publisher and a consumer process that use confirms and acknowledgements. Only the baseline also
encrypts, signs and stores messages, so only that comparison has a goal.

Time runs from the first send to the last message received. CPU time also includes the receipts, but not the history's
index, which the daemons build between rounds. The broker, source and sink share the daemons' cores; with a core for
each process, the slower daemon would set the limit.
"""

import contextlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from fleettrio import _accel
from fleettrio.bench.context import Context
from fleettrio.bench.hop_result import HopResult
from fleettrio.bench.hop_rounds import Rounds, rate
from fleettrio.bench.host_pair import HostPair
from fleettrio.bench.peers import BASELINE, PEERS, Peer, Peers, suspect
from fleettrio.bench.profiling import profile_hop
from fleettrio.bench.reporting.environment import cores
from fleettrio.bench.results import Row, ratio_at_least, row
from fleettrio.bench.samples import ratios

ROUND_S = 4.0
"""Target duration of a round, which determines its message count."""
_RAW = "raw socket"
TITLE = "hop throughput between two hosts, 1 KiB"
_COMPARISONS = {
    "pika": "G5",
    "aio-pika": "G5.aio-pika",
    "aio-pika/uvloop": "G5.uvloop",
    "FastStream": "G5.stream",
    _RAW: "G6",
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
    rounds = Rounds(context, ROUND_S)
    with contextlib.ExitStack() as stack:
        for name, pair in pairs.items():
            rounds.add_pair(name, stack.enter_context(pair))
        peers = Peers(context)
        for peer in with_peers:
            rounds.add_peer(peers, peer)
        rounds.run()
    return rounds


def baseline_rows(rounds: Rounds, ours: str, peer: str = BASELINE.name) -> Iterator[Row]:
    """Compare an implementation with the baseline, unless `peer` is empty. `pure` is a fallback, and has no goal."""
    labels = _labels(rounds, ours)
    goal = ratio_at_least(1) if ours == "compiled" else None
    notes = (f"sent over {rounds.patterns[ours]}",)
    yield rounds.row("hop.baseline", TITLE, "msg/s", rate, ours, peer, goal=goal, notes=notes, **labels)
    yield rounds.row("hop.baseline.cpu", "hop CPU per message, both ends, 1 KiB", "µs", _both, ours, peer, **labels)


def _our_rows(rounds: Rounds, ours: str) -> Iterator[Row]:
    yield from baseline_rows(rounds, ours)
    labels = _labels(rounds, ours)
    for peer, case in _COMPARISONS.items():
        yield rounds.row(case, TITLE, "msg/s", rate, ours, peer, suspect=_is_suspect(rounds, peer), **labels)
    yield rounds.row("G7", "sending daemon CPU per message", "µs", _sending, ours, "pika", **labels)
    yield rounds.row("G7.taking", "receiving daemon CPU per message", "µs", _receiving, ours, "pika", **labels)


def _labels(rounds: Rounds, ours: str) -> dict[str, Any]:
    return {"implementation": ours, "lane": rounds.lanes[ours], "fsync": "FULL"}


def _overhead_rows(rounds: Rounds) -> Iterator[Row]:
    """Yield the overhead of the broker, source and sink, which share the daemons' cores."""
    ours, *_ = implementations()
    if rounds.failure_of(ours, "pika"):
        return
    yield rounds.row("room.broker", "broker CPU per message", "µs", _broker, ours, "pika")
    yield rounds.row("room.programs", "source and sink CPU per message", "µs", _programs, ours)
    pika = rounds.samples("pika", rate)
    title = f"upper bound if the daemons used no CPU, on {cores()} cores"
    yield row("room.hop", title, "msg/s", rounds.samples(ours, _without_daemons), pika, peer_name="pika")


def _peer_rows(rounds: Rounds) -> Iterator[Row]:
    """Yield each peer's own throughput relative to the raw socket."""
    for name, case in _PEER_ROWS.items():
        notes: tuple[str, ...] = ()
        if not rounds.failure_of(name):
            sending, receiving = rounds.samples(name, _sending), rounds.samples(name, _receiving)
            notes = (f"{sending.median:.0f} + {receiving.median:.0f} µs CPU per message",)
        title, raw = f"throughput of {name}, 1 KiB", "" if name == _RAW else _RAW
        yield rounds.row(case, title, "msg/s", rate, name, raw, suspect=_is_suspect(rounds, name), notes=notes)


def _is_suspect(rounds: Rounds, peer: str) -> bool:
    if rounds.failure_of(peer, _RAW):
        return False
    return suspect(PEERS[peer], ratios(rounds.samples(peer, rate), rounds.samples(_RAW, rate)).median)


def _both(hop: HopResult) -> float:
    return hop.sending_us + hop.receiving_us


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
