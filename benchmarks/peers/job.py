"""Code shared by the baseline clients: job parameters, message bodies, timing and reporting.

The first eight bytes of a message hold its sequence number, so a consumer can detect losses and duplicates.
"""

import asyncio
import json
import os
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any

MODE = sys.argv[1]
JOB: dict[str, Any] = json.load(sys.stdin)
HOST, PORT, VHOST = JOB["host"], JOB["port"], JOB["vhost"]
USER, PASSWORD = "guest", "guest"
COUNT, WINDOW = JOB["count"], JOB["window"]
URL = f"amqp://{USER}:{PASSWORD}@{HOST}:{PORT}/{VHOST}"
EXCHANGE, HOP, ASK, ANSWER = "peers", "hop", "ask", "answer"
WARMUP = 20
"""Number of initial calls that are excluded from the results."""

_PADDING = os.urandom(JOB["body"] - 8)
HEADERS: dict[str, Any] = {
    "kind": "brief",
    "version": 1,
    "id": bytearray(os.urandom(16)),
    "trace": bytearray(os.urandom(16)),
    "sender": bytearray(os.urandom(16)),
    "to": bytearray(os.urandom(16)),
    "at": 1_750_000_000_000,
    "until": 1_750_000_600_000,
    "mark": bytearray(os.urandom(64)),
}
"""Headers that match a signed fleettrio message in number, type and size."""


def body(number: int) -> bytes:
    return number.to_bytes(8, "big") + _PADDING


def number_of(data: bytes) -> int:
    return int.from_bytes(data[:8], "big")


def ready() -> None:
    print("READY", flush=True)


class Meter:
    """Measures wall time and this process's CPU time from `begin` to `end`, and prints them as JSON."""

    def __init__(self) -> None:
        self.begin()

    def begin(self) -> None:
        self._began, self._cpu = time.monotonic(), time.process_time()

    def end(self, **extra: Any) -> None:
        timings = {"began": self._began, "ended": time.monotonic(), "cpu": time.process_time() - self._cpu}
        print(json.dumps({**timings, **extra}), flush=True)


class Received:
    """The sequence numbers that a consumer has received."""

    def __init__(self) -> None:
        self.numbers: list[int] = []
        self._meter = Meter()

    def record(self, data: bytes) -> bool:
        """Record a message and return True if it is the last one expected."""
        if not self.numbers:
            self._meter.begin()
        self.numbers.append(number_of(data))
        return len(self.numbers) == COUNT

    def report(self, **timings: float) -> None:
        self._meter.end(got=len(self.numbers), distinct=len(set(self.numbers) & set(range(COUNT))), **timings)


class RoundTrips:
    """Times sequential round trips, excluding the warm-up calls."""

    def __init__(self) -> None:
        self._seconds: list[float] = []
        self._since = 0.0

    def begin(self) -> int:
        """Start timing a call and return its sequence number."""
        self._since = time.perf_counter()
        return len(self._seconds)

    def end(self) -> bool:
        """Stop timing the current call and return True if it was the last one."""
        self._seconds.append(time.perf_counter() - self._since)
        return len(self._seconds) == COUNT + WARMUP

    def report(self) -> None:
        print(json.dumps({"seconds": self._seconds[WARMUP:]}), flush=True)


async def keep_in_flight(send: Callable[[int], Awaitable[object]]) -> None:
    """Call `send(number)` for every message, with at most WINDOW calls running concurrently."""
    numbers = iter(range(COUNT))

    async def worker() -> None:
        for number in numbers:
            await send(number)

    await asyncio.gather(*(worker() for _ in range(min(WINDOW, COUNT))))


def run(modes: dict[str, Callable[[], Any]]) -> None:
    """Run the function for the requested mode. Coroutines run on asyncio, or on uvloop with `--uvloop`."""
    work = modes[MODE]()
    if not asyncio.iscoroutine(work):
        return
    if "--uvloop" in sys.argv:
        import uvloop

        uvloop.run(work)
    else:
        asyncio.run(work)
