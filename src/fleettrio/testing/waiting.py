"""Poll for a condition that depends on another process."""

import time
from collections.abc import Callable

from fleettrio.errors import FleetTrioError

__all__ = ("BOUND_S", "HostTrouble", "wait_until")

BOUND_S = 90.0
"""A generous timeout that detects hangs without failing on a busy machine."""
_POLL_INTERVAL_S = 0.02
_MAX_POLL_INTERVAL_S = 1.0


class HostTrouble(FleetTrioError, AssertionError):
    """An operation on a test host failed, or a wait timed out."""


def wait_until[T](what: str, find: Callable[[], T | None], limit_s: float = BOUND_S, *, is_measured: bool = False) -> T:
    """Poll `find` and return its first truthy result.

    Raises `HostTrouble`, naming the condition `what`, after `limit_s` seconds. Costly polls are spaced further apart
    as the wait goes on, which leaves the processor to the awaited processes, unless its duration `is_measured`.
    """
    started = time.monotonic()
    while True:
        began = time.monotonic()
        if found := find():
            return found
        now = time.monotonic()
        if now > started + limit_s:
            raise HostTrouble(f"timed out after {limit_s:g} s waiting for: {what}")
        back_off_s = 0.0 if is_measured else min(40 * (now - began), 0.05 + (now - started) / 4, _MAX_POLL_INTERVAL_S)
        time.sleep(max(_POLL_INTERVAL_S, back_off_s))
