"""Cost of messages between agents on one host, compared with a minimal SQLite queue.

fleettrio runs in process, without its socket or a broker. The sender keeps 64 messages in flight, refilling in batches
as the recipient pulls and acknowledges them. The peer inserts a body and a status row under a random key and reads the
body back, with 64 messages per commit. Both commit with fsync.

Only fleettrio records each message's lease, acknowledgement and outcome, which takes several commits to the peer's one.
"""

import contextlib
import functools
import itertools
import os
import pathlib
import sqlite3
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import trio

from fleettrio import _accel
from fleettrio.bench.context import Context
from fleettrio.bench.in_process import open_host
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Row, failed_row, row
from fleettrio.bench.samples import interleaved
from fleettrio.ids import MsgId
from fleettrio.testing.stopping import run_until_stopped

IN_FLIGHT = 64
_COUNT = 6_400
_BODY = os.urandom(1024)
_TITLE = "local bus: time per message on one host, 1 KiB"
_PEER = "plain SQLite"


def measure(context: Context, count: int = _COUNT) -> Iterator[Row]:
    def round_of(run: Callable[[pathlib.Path, int], float], name: str) -> float:
        context.progress.step(f"{name}: {count} messages")
        with tempfile.TemporaryDirectory(dir=context.folder) as folder:
            return run(pathlib.Path(folder), count)

    cases = {
        name: functools.partial(round_of, run, name)
        for name, run in (("fleettrio", _measure_fleettrio), (_PEER, plain_sqlite))
    }
    labels: dict[str, Any] = {"implementation": _accel.IMPLEMENTATION, "fsync": "FULL"}
    try:
        samples = interleaved(cases, context.rounds)
    except MeasurementFailed as error:
        yield failed_row("G11", _TITLE, "µs", str(error), **labels)
        return
    yield row("G11", _TITLE, "µs", samples["fleettrio"], samples[_PEER], peer_name=_PEER, **labels)


def _measure_fleettrio(folder: pathlib.Path, count: int) -> float:
    return run_until_stopped(functools.partial(_send_and_pull, folder, count))


async def _send_and_pull(folder: pathlib.Path, count: int) -> float:
    """Return the elapsed microseconds per message. Raises `MeasurementFailed`."""
    async with open_host(folder, "worker") as host, trio.open_nursery() as nursery:
        sent: list[MsgId] = []
        received: list[MsgId] = []
        free, has_capacity = IN_FLIGHT, trio.Event()

        async def send() -> None:
            nonlocal free, has_capacity
            while len(sent) < count:
                if not free:
                    await has_capacity.wait()
                number, free, has_capacity = min(free, count - len(sent)), 0, trio.Event()
                sent.extend(await host.send(*itertools.repeat("worker", number), body=_BODY))

        began = time.perf_counter()
        nursery.start_soon(send)
        cursor = 0
        while len(received) < count:
            ids, bodies, cursor = await host.pull("worker", confirmed=cursor)
            if any(body != _BODY for body in bodies) or len(bodies) != len(ids):
                raise MeasurementFailed("a message arrived with a missing or altered body")
            received += ids
            free += len(ids)
            has_capacity.set()
        await host.confirm(cursor)
        spent = time.perf_counter() - began
    if sorted(received) != sorted(sent):
        raise MeasurementFailed(
            f"expected {len(sent)} messages once each, got {len(received)} ({len(set(received))} distinct)"
        )
    return 1e6 * spent / count


def plain_sqlite(
    folder: pathlib.Path, count: int, body: bytes = _BODY, clock: Callable[[], float] = time.perf_counter
) -> float:
    """Return the microseconds per message to store `body` and read it back."""
    with contextlib.closing(sqlite3.connect(folder / "alone.db", isolation_level=None)) as connection:
        for statement in ("PRAGMA journal_mode = WAL", "PRAGMA synchronous = FULL", *_SCHEMA):
            connection.execute(statement)
        ids = [str(uuid.uuid4()) for _ in range(count)]
        began = clock()
        for first in range(0, count, IN_FLIGHT):
            group = ids[first : first + IN_FLIGHT]
            connection.execute("BEGIN IMMEDIATE")
            connection.executemany("INSERT INTO body VALUES (?, ?)", [(name, body) for name in group])
            connection.executemany(
                "INSERT INTO message VALUES (?, 'worker', 'waiting', ?)", zip(group, itertools.count())
            )
            if any(
                connection.execute("SELECT body FROM body WHERE id = ?", (name,)).fetchone() != (body,)
                for name in group
            ):
                raise MeasurementFailed("SQLite lost a body")
            connection.execute("COMMIT")
        return 1e6 * (clock() - began) / count


_SCHEMA = (
    "CREATE TABLE body(id TEXT PRIMARY KEY, body BLOB NOT NULL)",
    "CREATE TABLE message(id TEXT PRIMARY KEY, name TEXT NOT NULL, state TEXT NOT NULL, at INTEGER NOT NULL)",
)
