"""Latency of a single message from send request to socket write, with and without batching.

The publisher never waits for a batch to fill, so batching should add no latency to a single message. One in-process
host alternates between a batching and a non-batching publisher on the same store. Machine noise therefore affects both
equally and cancels out of the ratio.
"""

import functools
import pathlib
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from typing import Any, cast

import trio

from fleettrio import _accel
from fleettrio.bench.context import Context
from fleettrio.bench.host_pair import BODY
from fleettrio.bench.in_process import InProcessHost, open_host
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Row, failed_row, ratio_at_least, row
from fleettrio.bench.samples import Samples
from fleettrio.core.model.events import PublishSettled, SessionOpened
from fleettrio.daemon.broker.fast_path import FastPath
from fleettrio.daemon.broker.port import BrokerSession, PublishResult, RawPublish
from fleettrio.daemon.fleet.publish import PublishQueue, run_publish
from fleettrio.daemon.runtime.session_ports import InboxRequest, LanePorts, SessionPorts
from fleettrio.daemon.runtime.window import PublishWindow
from fleettrio.ids import Seconds
from fleettrio.testing.stopping import run_until_stopped
from fleettrio.wire.signing import MAX_BATCH, Signer

_PAIRS = 150
_WARMUP = 20
_CHANNEL, _FRAME_MAX = 1, 131_072
_REMOTE_AGENT = "worker"
_TITLE = "encrypt, sign, commit and write a single message"


def measure_single_message(context: Context) -> Iterator[Row]:
    goal = ratio_at_least(0.95)
    labels: dict[str, Any] = {"implementation": _accel.IMPLEMENTATION, "lane": "fast", "fsync": "FULL"}
    rounds: list[tuple[float, float]] = []
    try:
        for number in range(context.rounds):
            context.progress.step(f"{_PAIRS} pairs of single messages", number + 1, context.rounds)
            with tempfile.TemporaryDirectory(dir=context.folder) as folder:
                rounds.append(run_until_stopped(functools.partial(_round, pathlib.Path(folder))))
    except MeasurementFailed as error:
        yield failed_row("wire.lone", _TITLE, "µs", str(error), goal=goal, **labels)
        return
    batched, unbatched = (Samples(tuple(1e6 * one[index] for one in rounds)) for index in (0, 1))
    notes = [f"medians of {_PAIRS} pairs per round"]
    yield row("wire.lone", _TITLE, "µs", batched, unbatched, peer_name="unbatched", goal=goal, notes=notes, **labels)


class _Socket:
    """A fake broker session that encodes through the fast path, records the write time and discards the bytes."""

    def __init__(self) -> None:
        self.written_at = 0.0
        self.written = trio.Event()
        self.ids: list[int] = []
        self._fast_path = FastPath(self._write, lambda: None, lambda _: None)
        self._fast_path.set_frame_max(_FRAME_MAX)
        self._publisher = self._fast_path.publisher(_CHANNEL, self._on_results)

    @property
    def last_received(self) -> Seconds:
        return Seconds(trio.current_time())

    def publish(self, messages: Sequence[RawPublish]) -> None:
        self.ids += [message.id for message in messages]
        self._publisher.publish(messages)
        self.written.set()

    def _write(self, _: bytes) -> None:
        self.written_at = time.perf_counter()

    def _on_results(self, results: list[PublishResult]) -> None:
        raise MeasurementFailed(f"the message was not written: {results[0].detail}")


async def _round(folder: pathlib.Path) -> tuple[float, float]:
    """Return the median latency in seconds with and without batching. Raises `MeasurementFailed`."""
    socket = _Socket()
    spent: tuple[list[float], list[float]] = ([], [])
    async with open_host(folder, remote_names=(_REMOTE_AGENT,)) as host, trio.open_nursery() as nursery:
        sessions = [await _session(host, socket, max_batch, nursery) for max_batch in (None, 1)]
        host.executor.set_session(sessions[0])
        await host.executor.handle(SessionOpened(1))
        await socket.written.wait()  # The host's first presence heartbeat.
        for number in range(2 * (_PAIRS + _WARMUP)):
            # Alternate which publisher goes first in each pair.
            index = (number + number // 2) % 2
            host.executor.set_session(sessions[index])
            spent[index].append(await _message(host, socket))
        nursery.cancel_scope.cancel()
    batched, unbatched = (statistics.median(found[_WARMUP:]) for found in spent)
    return batched, unbatched


async def _session(host: InProcessHost, socket: _Socket, max_batch: int | None, nursery: trio.Nursery) -> SessionPorts:
    """Start a publisher that signs at most `max_batch` messages together (None for the default)."""
    identity = host.executor.gateway.settings.me
    signer = Signer(identity.fleet_id, identity.host, 1, bytes(32))
    requests = PublishQueue(MAX_BATCH)
    inboxes, _ = trio.open_memory_channel[InboxRequest](MAX_BATCH)
    broker = cast(BrokerSession, socket)  # Only `publish` and `last_received` are used here.
    lane = LanePorts(broker, requests, PublishWindow(broker, sys.maxsize))  # Confirms bypass this window.
    publish = functools.partial(run_publish, max_batch=max_batch)
    await nursery.start(publish, requests, lane.window, host.executor, signer)
    return SessionPorts(lane, lane, inboxes, lambda _: None)


async def _message(host: InProcessHost, socket: _Socket) -> float:
    """Return the seconds until a message is written. Confirm it before returning, so that the host is idle again."""
    socket.written = trio.Event()
    began = time.perf_counter()
    (request,) = await host.submit(_REMOTE_AGENT, body=bytes(BODY))
    await socket.written.wait()
    elapsed = socket.written_at - began
    ids, socket.ids = socket.ids, []
    await host.executor.handle(*(PublishSettled(each, "confirmed", "") for each in ids))
    await host.executor.calls.result(request.call)
    return elapsed
