"""Run the real daemon one step at a time, so that it does the same work however fast the machine is.

A step lasts until no task or thread can proceed. The daemon then reports on a control socket and waits for the next
command from `lock_step`. Every source of variation is replaced below the daemon, which is not modified:

- The clocks move only on command, and random numbers are seeded.
- A thread that waits on a `queue.SimpleQueue`, as the store's writer does, runs only while Trio is idle or waits
  on such a queue too. Work for Trio's thread pool runs in the calling thread.
- The broker is reached through a Unix socket, where a write is readable as soon as it returns.
"""

import asyncio
import collections
import contextlib
import functools
import json
import math
import os
import queue
import random
import select
import socket
import sqlite3
import stat
import sys
import threading
import time
import types
from collections.abc import Callable
from typing import Any

import outcome
import psutil
import trio  # noqa: F401 - its modules are patched by name

from benchmarks.gate.cachegrind import snapshot

IDLE, SNAPSHOT, PROBE = b"idle", b"snapshot", b"probe"
"""The report that ends a step, and the commands that read the counts. Any other command is the time in milliseconds."""
_THREAD_LIMIT_S = 60.0
_SHORTEST_WAIT_S = 1e-6
"""Rounding can leave a deadline just out of reach, and the clock does not move by itself."""

_now = types.SimpleNamespace(seconds=0.0, began=0)
"""The monotonic clock starts at zero, so that deadlines are rounded in the same way in every run."""


def _set_time(milliseconds: int) -> None:
    _now.seconds = milliseconds / 1e3
    _now.wall, _now.wall_ns = _now.began + _now.seconds, (_now.began * 1000 + milliseconds) * 1_000_000


class _Queue:
    """A `queue.SimpleQueue` whose consumer thread sleeps until `run_threads` gives it a turn."""

    waiting: dict[_Queue, float] = {}  # noqa: RUF012 - shared on purpose
    """The queues on which a thread sleeps → the time at which its wait ends."""
    _slept = threading.Semaphore(0)

    def __init__(self) -> None:
        self._items = collections.deque[object]()
        self.put = self.put_nowait = self._items.append
        self.qsize = self._items.__len__
        self.get_nowait = functools.partial(self.get, False)
        self._turn = threading.Lock()
        self._turn.acquire()

    def empty(self) -> bool:
        return not self._items

    def get(self, block: bool = True, timeout: float | None = None) -> object:
        if threading.current_thread() is threading.main_thread():
            self.run_threads()
        elif not self._items and block and timeout != 0:
            self.waiting[self] = _now.seconds + (math.inf if timeout is None else max(timeout, _SHORTEST_WAIT_S))
            self._slept.release()
            self._turn.acquire()
        if not self._items:
            raise queue.Empty
        return self._items.popleft()

    @classmethod
    def run_threads(cls) -> None:
        """Run each thread that has work, one at a time, until it sleeps again."""
        cls._wait_until_asleep()
        for one, until in list(cls.waiting.items()):
            if one._items or until <= _now.seconds:
                del cls.waiting[one]
                one._turn.release()
                cls._wait_until_asleep()

    @classmethod
    def _wait_until_asleep(cls) -> None:
        while len(cls.waiting) < threading.active_count() - 1:
            if not cls._slept.acquire(timeout=_THREAD_LIMIT_S):
                raise RuntimeError(f"a thread does not wait on a queue.SimpleQueue: {threading.enumerate()}")


class _StoreProbe:
    """Observes every SQLite connection. Tracing is expensive, so it is off while instructions are counted."""

    def __init__(self, *, is_tracing: bool) -> None:
        self._connect, self._is_tracing = sqlite3.connect, is_tracing
        self._connections: list[sqlite3.Connection] = []
        self._verbs = collections.Counter[str]()
        self._write, self._to_sockets = os.write, 0

    def connect(self, *args: Any, **kwargs: Any) -> sqlite3.Connection:
        connection: sqlite3.Connection = self._connect(*args, **kwargs)
        self._connections.append(connection)
        if self._is_tracing:
            connection.set_trace_callback(lambda sql: self._verbs.update([sql.lstrip()[:6].upper()]))
        return connection

    def write(self, file: int, data: bytes) -> int:
        """Stand in for `os.write`, which the kernel counts as file output even on a socket."""
        size = self._write(file, data)
        if self._is_tracing and stat.S_ISSOCK(os.fstat(file).st_mode):
            self._to_sockets += size
        return size

    def read(self) -> dict[str, int]:
        """Checkpoint the store and return the totals, so that each interval pays for copying its own pages."""
        rows = 0
        for connection in self._connections:
            with contextlib.suppress(sqlite3.Error):  # closed or read-only
                rows += connection.total_changes
                connection.execute("PRAGMA wal_checkpoint(RESTART)").fetchall()
                self._verbs["PRAGMA"] -= 1
        written = psutil.Process().io_counters().write_chars - self._to_sockets  # `send` is not included
        return {"statements": self._verbs.total(), "rows": rows, "commits": self._verbs["COMMIT"], "written": written}


def _count_sealing() -> dict[str, int]:
    """Count encryptions, decryptions and new content keys, which are too few instructions for a bound to notice."""
    from fleettrio.wire import sealing

    counts: dict[str, int] = {}

    def count(name: str, attribute: str) -> None:
        function, counts[name] = getattr(sealing, attribute), 0

        def counted(*args: object) -> object:
            counts[name] += 1
            return function(*args)

        setattr(sealing, attribute, counted)

    for name, attribute in (("seals", "encrypt"), ("opens", "decrypt"), ("keys", "_new_content_key")):
        count(name, attribute)
    return counts


class _Poller:
    """A `select.epoll` that ends the step where it would have blocked."""

    def __init__(self, epoll: Callable[[], select.epoll], control: socket.socket, probe: Callable[[], object]) -> None:
        self._epoll, self._control, self._probe = epoll(), control, probe
        for name in ("register", "modify", "unregister", "close", "fileno"):
            setattr(self, name, getattr(self._epoll, name))

    def poll(self, timeout: float, limit: int) -> list[tuple[int, int]]:
        events = self._epoll.poll(0, limit)
        if events or not timeout:
            return events
        until = _now.seconds + max(timeout, _SHORTEST_WAIT_S)
        while True:
            _Queue.run_threads()
            if (events := self._epoll.poll(0, limit)) or until <= _now.seconds:
                return events
            self._wait_for_step()

    def _wait_for_step(self) -> None:
        self._control.send(IDLE)
        while (command := self._control.recv(64)) in (SNAPSHOT, PROBE):
            self._control.send(json.dumps(snapshot() if command == SNAPSHOT else self._probe()).encode())
        if not command:
            os._exit(0)
        _set_time(int(command))


def _replace(owner: object, name: str, value: object) -> None:
    getattr(owner, name)  # fail if a library has renamed it
    setattr(owner, name, value)


def main(control: str, broker: str, began: str, mode: str) -> int:
    """Run the daemon from the Unix time `began`. `control` is a descriptor, and `mode` is `trace` or `plain`."""
    _now.began = int(began)
    _set_time(0)
    seconds, store = functools.partial(getattr, _now, "seconds"), _StoreProbe(is_tracing=mode == "trace")
    for name, field in (("monotonic", "seconds"), ("time", "wall"), ("time_ns", "wall_ns")):
        _replace(time, name, functools.partial(getattr, _now, field))
    _replace(time, "clock_gettime", lambda _: _now.seconds)
    scheduler = sys.modules["trio._core._run"]
    _replace(scheduler, "perf_counter", seconds)
    scheduler._r.seed(0)
    random.seed(os.path.basename(os.environ["FLEETTRIO_HOME"]))
    _replace(os, "urandom", random.randbytes)
    _replace(random, "_urandom", random.randbytes)
    _replace(queue, "SimpleQueue", _Queue)
    _replace(sys.modules["trio._threads"], "start_thread_soon", lambda run, deliver, _: deliver(outcome.capture(run)))
    sealing, commands = _count_sealing() if mode == "trace" else {}, socket.socket(fileno=int(control))
    _replace(select, "epoll", functools.partial(_Poller, select.epoll, commands, lambda: store.read() | sealing))
    _replace(sqlite3, "connect", store.connect)
    _replace(os, "write", store.write)
    _replace(
        asyncio.BaseEventLoop,
        "create_connection",
        lambda loop, make, *_, **__: loop.create_unix_connection(make, broker),
    )

    from fleettrio.daemon import main as daemon

    return daemon.main()


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
