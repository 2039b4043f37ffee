"""Throughput, scaling and memory of the bridge: two `fleettrio-bridge run` processes and a rendezvous, over TLS.

Spools are filled beforehand, and timing starts when a courier reports that it is running. Every run ends by checking
that the inbox holds exactly the messages that were sent.

The couriers have default settings, and there is no daemon or broker. Each envelope is signed, verified, and committed
with fsync at the rendezvous and in the Maildir. The limit is the receiving courier, which syncs two files per envelope.
A courier makes one request at a time to preserve order, so over a real network it receives at most ten envelopes per
round trip.
"""

import contextlib
import functools
import hashlib
import os
import pathlib
import tempfile
import time
from collections.abc import Iterator, Sequence

from fleettrio._util.files import make_folder
from fleettrio.bench.benchmarks.many_agents import rss_mib
from fleettrio.bench.context import Context
from fleettrio.bench.processes import MeasurementFailed, Process, run_process
from fleettrio.bench.results import Row, at_least, at_most, ratio_at_least, row
from fleettrio.bench.samples import Samples, interleaved
from fleettrio.bridge.amq.message import MAX_MESSAGE_BYTES, Header, format_message, timestamp
from fleettrio.bridge.amq.root import Root
from fleettrio.bridge.amq.spool import enqueue, transfer_id
from fleettrio.bridge.keys import create_identity, write_trusted
from fleettrio.bridge.receipts import COMMITTED
from fleettrio.config.editing import edit_toml
from fleettrio.identity.private_files import write_private
from fleettrio.testing.rendezvous import BRIDGE, RendezvousProcess
from fleettrio.testing.waiting import wait_until

_COUNT = 3_000
_BACKLOGS = (1_000, 10_000)
_MAX_ROUNDS = 3
_LARGEST = {1: [MAX_MESSAGE_BYTES - 1024, 2_000_000] * 6, 2: [8 * 1024**2 - 1024, 4_100_000] * 6}
"""For each wire, bodies of which every pair is the largest message and one that fills the rest of its batch."""
_HANDLE = "bench"
_LIMIT_S = 900


def measure(context: Context) -> Iterator[Row]:
    rounds = min(context.rounds, _MAX_ROUNDS)
    rates = Samples(tuple(_throughput(context) for _ in range(rounds)))
    yield row("bridge.rate", "throughput from spool to inbox, 1 KiB", "msg/s", rates, goal=at_least(200), fsync="FULL")

    peaks: list[float] = []
    cases = {str(count): functools.partial(_backlog_cost, context, count, peaks) for count in _BACKLOGS}
    (base, small), (size, large) = interleaved(cases, rounds).items()
    title = f"time to push and poll an envelope, backlog of {size}"
    peer, goal = f"backlog of {base}:", ratio_at_least(1 / 1.5)
    yield row("bridge.backlog", title, "ms", large, small, peer_name=peer, goal=goal, fsync="FULL")

    for name, load, peak in (
        ("bridge.memory", f"a backlog of {size}", max(peaks)),
        ("bridge.memory.large", "16 MiB batches in both directions", max(_peak(context, wire) for wire in _LARGEST)),
    ):
        yield row(name, f"peak courier memory with {load}", "MiB", Samples((peak,)), goal=at_most(100), fsync="FULL")


def _throughput(context: Context) -> float:
    context.progress.step(f"{_COUNT} envelopes")
    with _hosts(context) as (near, far):
        near.spool([1024] * _COUNT)
        with far.courier(), near.courier():
            return _COUNT / far.wait_until_received(near)


def _backlog_cost(context: Context, count: int, peaks: list[float]) -> float:
    """Return the milliseconds per envelope, pushing all before polling so that the rendezvous has the backlog too."""
    context.progress.step(f"a backlog of {count}")
    with _hosts(context) as (near, far):
        near.spool([1024] * count)
        with near.courier():
            spent = near.wait_until_pushed()
        with far.courier():
            spent += far.wait_until_received(near)
    peaks += [near.peak_mib, far.peak_mib]
    return 1000 * spent / count


def _peak(context: Context, wire: int) -> float:
    context.progress.step(f"the largest envelopes of wire {wire}")
    with _hosts(context, wire) as (near, far):
        near.spool(_LARGEST[wire])
        far.spool(_LARGEST[wire])
        with near.courier():
            near.wait_until_pushed()
        with far.courier():
            far.wait_until_pushed()
            far.wait_until_received(near)
    return max(near.peak_mib, far.peak_mib)


@contextlib.contextmanager
def _hosts(context: Context, wire: int = 2) -> Iterator[tuple[_Host, _Host]]:
    # The files stay until the run ends: deleting thousands would slow down the next measurement.
    with RendezvousProcess(pathlib.Path(tempfile.mkdtemp(dir=context.folder))) as server:
        near, far = _Host(server, "near", "far", wire), _Host(server, "far", "near", wire)
        write_trusted(near.root, far.key)
        write_trusted(far.root, near.key)
        yield near, far


class _Host:
    """A bridge root with one peer, and its courier."""

    _process: Process
    _last_spooled: pathlib.Path
    last_transfer_id: str

    def __init__(self, server: RendezvousProcess, name: str, peer: str, wire: int) -> None:
        self.root = Root(server.folder / name)
        self.digests: list[bytes] = []
        self.peak_mib = 0.0
        self._destination = f"{peer}/{_HANDLE}"
        self._wire = wire
        make_folder(self.root.trusted)
        write_private(self.root.host_id_file, f"{name}\n".encode(), replace=False)
        self.key = create_identity(self.root).public_key
        with edit_toml(self.root.settings_file) as settings:
            settings.update(rendezvous=server.url, ca_file=str(server.ca_file), receive=[_HANDLE])
            settings["peers"] = {peer: {"wire": wire}}

    def spool(self, sizes: Sequence[int]) -> None:
        outbox = self.root.outbox(_HANDLE)
        for number, size in enumerate(sizes):
            header = Header(
                schema=1, id=f"{number:08}", sender=_HANDLE, to=(_HANDLE,), thread="t", created=timestamp(0)
            )
            message = format_message(header, os.urandom(size))
            enqueue(outbox, header.id, self._destination, message)
            self.digests.append(hashlib.sha256(message).digest())
        self._last_spooled = outbox / "new" / f"{header.id}.md"
        self.last_transfer_id = transfer_id(self._wire, self.key.host, _HANDLE, header.id, self._destination)

    @contextlib.contextmanager
    def courier(self) -> Iterator[None]:
        with run_process([*BRIDGE, "run", "--root", str(self.root.path)], b"", os.environ) as self._process:
            assert self._process.stderr is not None
            self._process.stderr.readline()
            yield
            self.peak_mib = rss_mib(self._process.pid, peak=True)

    def wait_until_pushed(self) -> float:
        """Return the seconds until the spool is empty."""
        return self._wait_for(self._last_spooled.parent.with_name("sent") / self._last_spooled.name)

    def wait_until_received(self, sender: _Host) -> float:
        """Return the seconds until the sender's last message is committed. Raises `MeasurementFailed`."""
        spent = self._wait_for(self.root.receipt(sender.last_transfer_id, COMMITTED))
        found = [hashlib.sha256(file.read_bytes()).digest() for file in (self.root.inbox(_HANDLE) / "new").iterdir()]
        if sorted(found) != sorted(sender.digests):
            raise MeasurementFailed(f"the {len(found)} messages received differ from the {len(sender.digests)} sent")
        return spent

    def _wait_for(self, file: pathlib.Path) -> float:
        began = time.perf_counter()
        wait_until("the last envelope", lambda: file.exists() or self._process.poll() is not None, _LIMIT_S)
        if self._process.returncode is not None:
            raise MeasurementFailed(f"a courier exited with {self._process.returncode}")
        return time.perf_counter() - began
