"""The wall clock, for code that runs outside Trio.

`FLEETTRIO_CLOCK_OFFSET_MS` shifts the wall clock by up to ten years in either direction. Use it in tests, or to see how
clock skew affects a fleet.
"""

import os
import time
from collections.abc import Mapping

from fleettrio.errors import ConfigError
from fleettrio.ids import WallMs

OFFSET_VARIABLE = "FLEETTRIO_CLOCK_OFFSET_MS"
MAX_OFFSET_MS = 10 * 365 * 24 * 60 * 60 * 1000
"""Ten years. Timestamps stored under a larger offset could not be sent to another host."""


class WallClock:
    """The system's wall clock, with the offset that the environment sets."""

    def __init__(self, env: Mapping[str, str] | None = None) -> None:
        text = (os.environ if env is None else env).get(OFFSET_VARIABLE, "0")
        try:
            self.offset_ms = int(text)
        except ValueError:
            raise ConfigError([f"{OFFSET_VARIABLE}: {text[:40]!r} is not a whole number of milliseconds"]) from None
        if abs(self.offset_ms) > MAX_OFFSET_MS:
            raise ConfigError([f"{OFFSET_VARIABLE}: {text[:40]} is more than ten years ({MAX_OFFSET_MS} ms)"])

    def wall(self) -> WallMs:
        """Return the wall-clock time."""
        return WallMs(time.time_ns() // 1_000_000 + self.offset_ms)
