"""CPU cost per message as queue depth, inbox count and body size grow.

Each point measures an in-process host, including its store, from send to acknowledgement, and is compared with the
smallest point of its series. The cost should stay constant, up to bodies of 1 KiB. Larger bodies must cost more, so the
largest is judged against plain SQLite storing the same bytes. Only ten inboxes are in use at a time here; `baseline`
measures a hundred that are all active.
"""

import functools
import itertools
import os
import pathlib
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from fleettrio import _accel
from fleettrio.bench.benchmarks.local import plain_sqlite
from fleettrio.bench.context import Context
from fleettrio.bench.in_process import InProcessHost, open_host
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Row, failed_row, ratio_at_least, row
from fleettrio.bench.samples import interleaved
from fleettrio.core.model.settings import InboxLimits
from fleettrio.ids import MsgId
from fleettrio.testing.stopping import run_until_stopped

IN_FLIGHT = 64
ACTIVE_INBOXES = 10
SMALL_BODY = 1_024
QUEUE_DEPTHS, INBOXES, BODIES = (10, 1_000, 10_000), (10, 100, 1_000), (100, 1_024, 16_384, 262_144)
_MESSAGES, _MIN_MESSAGES = 1_280, 128
_BYTES_PER_ROUND = 16 * 1024 * 1024
_FLAT = ratio_at_least(1 / 1.2)
"""Allow 20 % above the cost of the smallest point, which is about twice the noise between rounds."""
_NEAR_SQLITE = ratio_at_least(1 / 2.5)
"""Allow 2.5 times the CPU of plain SQLite for the largest body."""
_HIGH_LIMITS = InboxLimits(messages=100_000, bytes=1 << 32)


def measure_growth(context: Context) -> Iterator[Row]:
    yield from _series(context, "held", "with N messages queued", QUEUE_DEPTHS, _cost_by_depth)
    yield from _series(context, "inboxes", "with N inboxes, ten active at a time", INBOXES, _cost_by_inboxes)
    yield from _series(context, "body", "with a body of N bytes", BODIES, _cost_by_body)
    yield _largest_body(context)


def _in_new_folder(context: Context, name: str, measure: Callable[[int, pathlib.Path], float], size: int) -> float:
    context.progress.step(f"{name} {size}")
    with tempfile.TemporaryDirectory(dir=context.folder) as folder:
        return measure(size, pathlib.Path(folder))


def _largest_body(context: Context) -> Row:
    size, peer = BODIES[-1], "plain SQLite"
    title = f"CPU to store and read a body of {size // 1024} KiB"
    labels: dict[str, Any] = {"implementation": _accel.IMPLEMENTATION, "fsync": "FULL", "goal": _NEAR_SQLITE}
    cases = {
        name: functools.partial(_in_new_folder, context, name, measure, size)
        for name, measure in (("body", _cost_by_body), (peer, _cost_in_sqlite))
    }
    try:
        ours, theirs = interleaved(cases, context.rounds).values()
    except MeasurementFailed as error:
        return failed_row("G13.bytes", title, "µs", str(error), **labels)
    return row("G13.bytes", title, "µs", ours, theirs, peer_name=peer, **labels)


def _series(
    context: Context, name: str, title: str, sizes: Sequence[int], measure: Callable[[int, pathlib.Path], float]
) -> Iterator[Row]:
    point = functools.partial(_in_new_folder, context, name, measure)
    first = sizes[0]
    labels: dict[str, Any] = {"implementation": _accel.IMPLEMENTATION, "fsync": "FULL"}
    try:
        samples = interleaved({str(size): functools.partial(point, size) for size in sizes}, context.rounds)
    except MeasurementFailed as error:
        yield failed_row(f"G13.{name}", f"CPU per message {title}", "µs", str(error), **labels)
        return
    for size in sizes:
        is_first = size == first
        yield row(
            f"G13.{name}.{size}",
            f"CPU per message {title}",
            "µs",
            samples[str(size)],
            None if is_first else samples[str(first)],
            peer_name="" if is_first else str(first),
            goal=None if is_first or (measure is _cost_by_body and size > SMALL_BODY) else _FLAT,
            at={name: float(size)},
            **labels,
        )


def _cost_by_depth(size: int, folder: pathlib.Path) -> float:
    async def run() -> float:
        async with open_host(folder, "worker", limits=_HIGH_LIMITS) as host:
            await _fill(host, ["worker"], size)
            return await _cycle_messages(host, ["worker"], os.urandom(SMALL_BODY), _MESSAGES, depth=size)

    return run_until_stopped(run)


def _cost_by_inboxes(size: int, folder: pathlib.Path) -> float:
    async def run() -> float:
        names = [f"worker{number}" for number in range(size)]
        async with open_host(folder, *names, limits=_HIGH_LIMITS) as host:
            return await _cycle_messages(host, names, os.urandom(SMALL_BODY), _MESSAGES)

    return run_until_stopped(run)


def _message_count(size: int) -> int:
    return max(_MIN_MESSAGES, min(_MESSAGES, _BYTES_PER_ROUND // size))


def _cost_in_sqlite(size: int, folder: pathlib.Path) -> float:
    return plain_sqlite(folder, _message_count(size), os.urandom(size), time.process_time)


def _cost_by_body(size: int, folder: pathlib.Path) -> float:
    async def run() -> float:
        async with open_host(folder, "worker", limits=_HIGH_LIMITS) as host:
            return await _cycle_messages(host, ["worker"], os.urandom(size), _message_count(size))

    return run_until_stopped(run)


async def _fill(host: InProcessHost, names: list[str], count: int) -> None:
    body = os.urandom(SMALL_BODY)
    for first in range(0, count, 256):
        await host.send(*itertools.islice(itertools.cycle(names), min(256, count - first)), body=body)


async def _cycle_messages(host: InProcessHost, names: list[str], body: bytes, count: int, depth: int = 0) -> float:
    """Return the CPU microseconds per message to send, pull and acknowledge batches at a constant queue depth.

    Raises `MeasurementFailed`.
    """
    recipients = itertools.cycle(names)
    sent = received = 0
    began = time.process_time()
    while sent < count:
        active = list(itertools.islice(recipients, min(ACTIVE_INBOXES, len(names))))
        group = list(itertools.islice(itertools.cycle(active), min(IN_FLIGHT, count - sent)))
        sent += len(await host.send(*group, body=body))
        for name in dict.fromkeys(group):
            ids: list[MsgId] = []
            while len(ids) < group.count(name):
                pulled, _, cursor = await host.pull(name, limit=group.count(name) - len(ids))
                ids += pulled
                await host.confirm(cursor)
            received += len(ids)
    spent = time.process_time() - began
    if received != sent:
        raise MeasurementFailed(f"received {received} of {sent} messages at a queue depth of {depth}")
    return 1e6 * spent / count
