"""The daemon's clocks, and detection of process stalls."""

import sys
import time
from collections.abc import Callable
from typing import Protocol

import msgspec
import trio

from fleettrio._util.wallclock import WallClock
from fleettrio.ids import Now, Seconds


class Clock(Protocol):
    """The I/O layer's source of the current time."""

    def now(self) -> Now:
        """Return the current wall-clock and monotonic time. Must be called inside Trio."""


class SystemClock(WallClock):
    """The system's wall clock, with Trio's clock as the monotonic one so that tests can use a mock clock."""

    def now(self) -> Now:
        return Now(self.wall(), Seconds(trio.current_time()))


def since_boot() -> tuple[Seconds, Seconds]:
    """Return the time since boot, and how much of it the machine spent suspended.

    Trio's clock stops during suspend on both systems, although CLOCK_MONOTONIC keeps counting on macOS.
    """
    if sys.platform == "darwin":
        clocks = time.CLOCK_UPTIME_RAW, time.CLOCK_MONOTONIC_RAW  # both raw, so that they run at the same rate
    else:
        clocks = time.CLOCK_MONOTONIC, time.CLOCK_BOOTTIME
    awake, boot = map(time.clock_gettime, clocks)
    return Seconds(boot), Seconds(boot - awake)


class Stall(msgspec.Struct, frozen=True):
    """A period of `seconds` in which this process did not run. The machine was suspended for `slept` of them."""

    seconds: float
    slept: float


class StallDetector:
    """Detects that this process was frozen or its machine was suspended.

    Call `tick` every `EVERY_S` seconds. During a stall, the broker may have given in-flight deliveries to another
    gateway. `is_in_doubt` therefore becomes true immediately, even before the next tick, and stays true until a new
    session calls `renew`.
    """

    EVERY_S = 2.0
    SLEPT_S = 1.0
    """A suspend longer than this usually breaks the machine's connections."""

    def __init__(self, limit_s: float, read: Callable[[], tuple[Seconds, Seconds]] = since_boot) -> None:
        """Treat any pause longer than `limit_s` as a stall. `read` has the same contract as `since_boot`."""
        self._limit_s = limit_s
        self._read = read
        self._ticked, self._slept = read()
        self._is_in_doubt = False

    @property
    def is_in_doubt(self) -> bool:
        """True from a stall until the next `renew`."""
        self._is_in_doubt = self._is_in_doubt or self._current_stall() is not None
        return self._is_in_doubt

    def tick(self) -> Stall | None:
        """Return the stall that occurred since the previous tick, if any."""
        stall = self._current_stall()
        self._is_in_doubt = self._is_in_doubt or stall is not None
        self._ticked, self._slept = self._read()
        return stall

    def renew(self) -> None:
        """Clear `is_in_doubt` for a new session, unless there is a stall that `tick` has not reported yet."""
        self._is_in_doubt = self._current_stall() is not None

    def _current_stall(self) -> Stall | None:
        at, slept = self._read()
        seconds, asleep = at - self._ticked - self.EVERY_S, slept - self._slept
        if seconds <= self._limit_s and asleep <= self.SLEPT_S:
            return None
        return Stall(max(seconds, asleep), max(0.0, asleep))


def stall_limit(heartbeat_s: float) -> float:
    """Return the `StallDetector` limit that detects every stall of 1.5 AMQP heartbeat intervals.

    The broker releases this host's queues no sooner than two intervals after the last frame, and receives a frame every
    half interval. The detector subtracts its tick period, which may have begun together with the stall, so the limit
    allows for that. For intervals below four seconds the limit is one interval, so that a brief load spike does not end
    a session.
    """
    return max(heartbeat_s, 1.5 * heartbeat_s - StallDetector.EVERY_S)
