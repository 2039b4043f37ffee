"""Wire overhead in bytes and frames per message, batch signature checks, and the latency cost of batching.

A proxy counts the broker traffic of both hosts, including receipts, in a single round.
"""

import collections
import os
from collections.abc import Iterator
from typing import Any

from fleettrio.bench.benchmarks.hop import implementations
from fleettrio.bench.benchmarks.single_message import measure_single_message
from fleettrio.bench.context import Context
from fleettrio.bench.host_pair import HostPair
from fleettrio.bench.peers import PEERS, PeerMissing, Peers
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Row, at_least, row
from fleettrio.bench.samples import Samples
from fleettrio.bench.tap import FrameTap
from fleettrio.bench.traffic import SendPattern
from fleettrio.schema import Send, SendMany
from fleettrio.testing.proxy import Proxy

SIZES = (1, 2, 3, 255, 256)
"""Batch sizes to check: the smallest two, the first unbalanced tree and the largest two."""
_COUNT = 1024
_SEQUENTIAL_COUNT = 64
_TRIES = 20
_PEER_COUNT = 500


def measure(context: Context) -> Iterator[Row]:
    for implementation in implementations():
        tap = FrameTap()
        with Proxy(context.broker().port, tap) as proxy, HostPair(context, implementation, port=proxy.port) as pair:
            labels = pair.labels
            yield from _traffic_rows(context, pair, Peers(context, proxy.port), tap, labels)
            context.progress.step(f"{implementation}: batches of {', '.join(map(str, SIZES))}")
            yield _batches(pair, tap, labels)
    yield from measure_single_message(context)


# --- bytes and frames


def _traffic_rows(
    context: Context, pair: HostPair, peers: Peers, tap: FrameTap, labels: dict[str, Any]
) -> Iterator[Row]:
    """Measure the traffic of both hosts per message, including delivery receipts."""
    pair.hop(_SEQUENTIAL_COUNT)
    for name, count, pattern, window in (
        ("", _COUNT, SendPattern(1, 4, 64), 256),
        (".alone", _SEQUENTIAL_COUNT, SendPattern(1, 1), 1),
    ):
        title = "one at a time" if name else "256 in flight"
        context.progress.step(f"{pair.implementation}: bytes of {count} messages, {title}")
        tap.reset()
        pair.hop(count, pattern=pattern)
        ours = tap.size / count, tap.frames / count
        theirs = _pika_traffic(peers, tap, window)
        for index, (metric, unit) in enumerate((("bytes", "B"), ("frames", "frames"))):
            yield row(
                f"wire.{metric}{name}",
                f"{metric} on the wire per 1 KiB message, {title}",
                unit,
                Samples((ours[index],)),
                Samples((theirs[index],)) if theirs else None,
                peer_name="pika" if theirs else "",
                **labels,
            )


def _pika_traffic(peers: Peers, tap: FrameTap, window: int) -> tuple[float, float] | None:
    tap.reset()
    try:
        peers.hop(PEERS["pika"], _PEER_COUNT, window)
    except MeasurementFailed, PeerMissing:
        return None
    return tap.size / _PEER_COUNT, tap.frames / _PEER_COUNT


# --- signatures


def _batches(pair: HostPair, tap: FrameTap, labels: dict[str, Any]) -> Row:
    """Send a batch of each size and check that all of its proofs appear on the wire with the same Merkle root."""
    seen: set[int] = set()
    with pair.alpha.client() as client:
        for size in SIZES:
            for _ in range(_TRIES):
                tap.reset()
                send = Send(to=[pair.addresses[0]], body=os.urandom(64))
                client.call("send_many", SendMany([send] * size))
                seen |= _complete_batches(tap)
                if size in seen:
                    break
    title = f"batches of {', '.join(map(str, SIZES))} with complete proofs on the wire"
    missing = [size for size in SIZES if size not in seen]
    notes = [f"not seen: {', '.join(map(str, missing))}"] if missing else []
    found = Samples((float(len(SIZES) - len(missing)),))
    return row("wire.batches", title, "sizes", found, goal=at_least(len(SIZES)), notes=notes, **labels)


def _complete_batches(tap: FrameTap) -> set[int]:
    """Return the sizes of the batches for which the tap saw every leaf."""
    leaves: dict[tuple[bytes, int], set[bytes]] = collections.defaultdict(set)
    for message in tap.published:
        leaves[message.root, message.count].add(message.leaf)
    return {count for (_, count), found in leaves.items() if len(found) == count}
