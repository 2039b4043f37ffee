"""Token buckets that limit the rate of deliveries and of recalls for messages that have not arrived.

Each bucket is stored as one timestamp: the time at which it will be full again. A message fits if that time, less the
burst allowance, is not after the message's signed timestamp. A backlog written over an hour is therefore delivered at
once, while one written within a second is delivered at the bucket's rate.
"""

from collections import OrderedDict
from collections.abc import Hashable

import msgspec

from fleettrio.ids import WallMs

MAX_BUCKETS = 4_096
"""Maximum number of buckets per limiter. The least recently used is evicted, as it has most likely refilled."""


class Rate(msgspec.Struct, frozen=True):
    """A limit of `burst` messages at once, plus one more every `interval_ms`."""

    burst: int
    interval_ms: int


class RateLimiter:
    """A bounded set of named token buckets that share one rate."""

    def __init__(self, rate: Rate) -> None:
        self._rate = rate
        self._full_at: OrderedDict[Hashable, int] = OrderedDict()

    def available_at(self, name: Hashable, ts: WallMs) -> WallMs:
        """Return the earliest time at which a message stamped `ts` fits, on the same clock as `ts`."""
        allowance = (self._rate.burst - 1) * self._rate.interval_ms
        return WallMs(max(self._full_at.get(name, 0) - allowance, ts))

    def consume(self, name: Hashable, ts: WallMs) -> None:
        """Consume a token for a message stamped `ts`, whether or not one is available."""
        self._full_at[name] = max(self._full_at.get(name, 0), ts) + self._rate.interval_ms
        self._full_at.move_to_end(name)
        if len(self._full_at) > MAX_BUCKETS:
            self._full_at.popitem(last=False)

    def try_consume(self, name: Hashable, now: WallMs) -> bool:
        """Consume a token if one is available now, and return whether it was."""
        if self.available_at(name, now) > now:
            return False
        self.consume(name, now)
        return True
