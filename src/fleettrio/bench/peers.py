"""Run the AMQP clients in `benchmarks/peers`, which `setup.py` also copies into the installed package."""

import contextlib
import dataclasses
import importlib.util
import os
import pathlib
import secrets
import signal
import sys
import tempfile
from collections.abc import Iterator
from typing import Any

import msgspec

from fleettrio.bench.context import Context, checkout
from fleettrio.bench.hop_result import HopResult, cpu_s
from fleettrio.bench.processes import MeasurementFailed, Process, last_line, run_process, wait_ready
from fleettrio.bench.samples import fastest
from fleettrio.errors import FleetTrioError
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.definitions import definitions
from fleettrio.testing.hosts import clean_environment
from fleettrio.testing.waiting import wait_until

QUEUES = ("hop", "ask", "answer")
WINDOWS = (64, 256, 1024)
BODY = 1024
SUSPECT_BELOW = 0.8


class PeerMissing(FleetTrioError):
    """A peer cannot run because its program or library is not available."""


@dataclasses.dataclass(frozen=True, slots=True)
class Peer:
    """A client to compare with, and the library that it needs.

    `expected_share` is its expected throughput as a fraction of the raw socket's; a far lower result makes the
    comparison unreliable. The values are about half of those observed on two busy cores, because the raw socket gains
    more than the other clients from idle cores.
    """

    name: str
    file: str
    library: str
    expected_share: float
    options: tuple[str, ...] = ()

    @property
    def is_installed(self) -> bool:
        return importlib.util.find_spec(self.library) is not None


BASELINE = Peer("baseline", "baseline.py", "pika", 0.0)
"""The peer with fleettrio's guarantees. Its rate depends on the disk, so it has no expected share."""
CELERY = Peer("Celery", "celery_tasks.py", "celery", 0.0)
"""A task queue. It runs only tasks, so it is not among the `PEERS` of a hop."""

PEERS = {
    peer.name: peer
    for peer in (
        BASELINE,
        Peer("raw socket", "raw_socket.py", "pamqp", 1.0),
        Peer("pika", "pika_select.py", "pika", 0.45),
        Peer("aio-pika", "aio_pika_client.py", "aio_pika", 0.14),
        Peer("aio-pika/uvloop", "aio_pika_client.py", "uvloop", 0.16, ("--uvloop",)),
        Peer("FastStream", "faststream_client.py", "faststream", 0.09),
    )
}


def suspect(peer: Peer, share_of_raw: float) -> bool:
    """Return whether the peer ran so far below expectation that it cannot decide a goal."""
    return share_of_raw < SUSPECT_BELOW * peer.expected_share


class _Report(msgspec.Struct):
    began: float = 0.0
    ended: float = 0.0
    cpu: float = 0.0
    distinct: int = 0
    got: int = 0
    seconds: list[float] = []


class Peers:
    """Runs peers in a dedicated virtual host."""

    def __init__(self, context: Context, port: int = 0) -> None:
        """Use the run's private broker, connecting through `port` if given."""
        self._broker: BrokerNode = context.broker()
        self._port = port or self._broker.port
        self._vhost = ""
        self.folder = pathlib.Path(tempfile.mkdtemp(prefix="peers-", dir=context.folder))
        """The folder for the baseline's stores."""
        self._rounds = context.rounds
        self._windows: dict[str, int] = {}

    def hop(self, peer: Peer, count: int, window: int, body: int = BODY) -> HopResult:
        """Publish `count` messages of `body` bytes from one process while another consumes them."""
        command_of(peer)  # Report a missing peer before preparing its queues.
        with self._queues():
            return self._hop(peer, count, self._job(count, window, body))

    def _hop(self, peer: Peer, count: int, job: bytes) -> HopResult:
        with self._run(peer, "consume", job) as consumer:
            wait_ready(consumer)
            before = cpu_s(self._broker.pid)
            sent = self._report(peer, "publish", job)
            received = msgspec.json.decode(last_line(consumer), type=_Report)
        broker = cpu_s(self._broker.pid) - before
        if not received.got == received.distinct == count:
            raise MeasurementFailed(
                f"{peer.name}: received {received.got} of {count} messages, {received.distinct} distinct"
            )
        return HopResult(count, received.ended - sent.began, sent.cpu, received.cpu, broker)

    def trips(self, peer: Peer, count: int) -> list[float]:
        """Return the round-trip times of `count` sequential calls, in seconds."""
        with self._queues():
            return self._trips(peer, self._job(count, 1))

    def _trips(self, peer: Peer, job: bytes) -> list[float]:
        with self._run(peer, "serve", job) as serving:
            wait_ready(serving)
            seconds = self._report(peer, "call", job).seconds
            if peer is BASELINE:
                last_line(serving)  # If it were killed now, its last receipt would stay queued for the next round.
        return seconds

    @contextlib.contextmanager
    def workers(self, peer: Peer, processes: int, prefetch: int) -> Iterator[None]:
        """Run a task queue's workers, which `batch` and `calls` need."""
        command_of(peer)
        with self._queues(), self._run(peer, "serve", self._job(processes, prefetch)) as parent:
            try:
                wait_ready(parent)
                yield
            finally:
                if parent.poll() is None:
                    os.killpg(parent.pid, signal.SIGKILL)

    def batch(self, peer: Peer, count: int) -> HopResult:
        """Send `count` tasks at once and collect their results. No CPU time is measured."""
        report = self._report(peer, "batch", self._job(count, 1))
        if report.got != count:
            raise MeasurementFailed(f"{report.got} of {count} tasks got their own reply")
        return HopResult(count, report.ended - report.began, 0, 0, 0)

    def calls(self, peer: Peer, count: int) -> HopResult:
        """Send `count` tasks, each after the result of the one before. No CPU time is measured."""
        seconds = self._report(peer, "call", self._job(count, 1)).seconds
        return HopResult(count, sum(seconds), 0, 0, 0, latencies=seconds)

    def best_window(self, peer: Peer, count: int) -> int:
        """Return the peer's fastest window size, trying each with `count` messages on first use."""
        if peer.name not in self._windows:
            self._windows[peer.name] = fastest(WINDOWS, lambda window: self.hop(peer, count, window).rate, self._rounds)
        return self._windows[peer.name]

    @contextlib.contextmanager
    def _queues(self) -> Iterator[None]:
        """Provide empty queues. After a failed round, use a new virtual host so that leftovers are not counted."""
        if not self._vhost:
            vhost = f"peers-{secrets.token_hex(4)}"
            self._broker.import_definitions(_topology(vhost))
            alive = f'rabbit_vhost_sup_sup:is_vhost_alive(<<"{vhost}">>).'
            wait_until("the peers' virtual host is up", lambda: "true" in self._broker.evaluate(alive))
            self._vhost = vhost
        try:
            yield
        except BaseException:
            self._vhost = ""
            raise

    def _job(self, count: int, window: int, body: int = BODY) -> bytes:
        address = {"host": "127.0.0.1", "port": self._port, "vhost": self._vhost}
        load = {"count": count, "window": window, "body": body}
        return msgspec.json.encode({**address, **load, "folder": str(self.folder)})

    def _report(self, peer: Peer, mode: str, job: bytes) -> _Report:
        with self._run(peer, mode, job) as process:
            return msgspec.json.decode(last_line(process), type=_Report)

    def _run(self, peer: Peer, mode: str, job: bytes) -> contextlib.AbstractContextManager[Process]:
        command = [*command_of(peer), mode, *peer.options]
        return run_process(command, job, {**clean_environment(), "PYTHONDONTWRITEBYTECODE": "1"})


def command_of(peer: Peer) -> list[str]:
    """Return the interpreter and script that run `peer`. Raises `PeerMissing`."""
    root = checkout()
    folder = root / "benchmarks" / "peers" if root else pathlib.Path(__file__).with_name("peer_programs")
    file = folder / peer.file
    if not peer.is_installed:
        raise PeerMissing(
            f"the {peer.name} peer needs {peer.library}, which is not installed; run `pip install {peer.library}`"
        )
    if not file.exists():
        raise PeerMissing(f"the {peer.name} peer is missing from {folder}; reinstall fleettrio from a full checkout")
    return [sys.executable, str(file)]


def _topology(vhost: str) -> dict[str, Any]:
    """Define durable classic queues on a topic exchange, each bound by its own name."""
    plain: dict[str, Any] = {"vhost": vhost, "durable": True, "auto_delete": False, "arguments": {}}
    route = {"source": "peers", "vhost": vhost, "destination_type": "queue", "arguments": {}}
    return {
        **definitions(vhost, {}, admin="guest"),
        "exchanges": [{"name": "peers", "type": "topic", "internal": False, **plain}],
        "queues": [{"name": queue, **plain} for queue in QUEUES],
        "bindings": [{**route, "destination": queue, "routing_key": queue} for queue in QUEUES],
    }
