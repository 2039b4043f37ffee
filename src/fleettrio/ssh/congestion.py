"""Decide how many bytes a tunnel may have in flight.

Bytes that ssh has taken cannot be overtaken, and ssh and TCP take megabytes: half a minute's worth on a slow link. A
fast link with a long round trip needs those megabytes. The window therefore follows the link's rate and round trip, and
aims at a queue of `TARGET_S`, as FAST TCP does.

As in LEDBAT, the queue is measured one way, with the receiver's clock, so that a transfer in the other direction does
not close the window. The offset between the clocks cancels out: the queue is a frame's delay minus the lowest delay.
"""

import math

MIN_WINDOW = 32 * 1024
MAX_WINDOW = 2 * 1024 * 1024
"""The window of an OpenSSH channel. More would only wait in a pipe."""
TARGET_S = 0.2
CLOCK_RANGE = 2**32
_MAX_GROWTH = 4
"""Per round trip. A traffic shaper lets a short burst pass at any rate."""
_HALF_LIFE_S = 1.0
"""A window that is not used shrinks, because the link may have become slower."""


def clock_ms(now: float) -> int:
    """Return a monotonic time as an ACK carries it."""
    return int(now * 1000) % CLOCK_RANGE


class CongestionWindow:
    def __init__(self) -> None:
        self._size: float = MIN_WINDOW
        self._sized_at = -math.inf
        self._base_ms: int | None = None

    def size(self, now: float) -> int:
        return max(MIN_WINDOW, int(self._size * 0.5 ** ((now - self._sized_at) / _HALF_LIFE_S)))

    def measure(self, *, sent_at: float, in_flight: int, was_idle: bool, arrived_ms: int, now: float) -> None:
        """Adapt to the acknowledgement of a frame, which made `in_flight` bytes unacknowledged when it was sent.

        If the tunnel `was_idle`, the frame's delay is the new base, which thus follows routes and drifting clocks.
        """
        delay_ms = arrived_ms - clock_ms(sent_at)
        queue_ms = (delay_ms - (self._base_ms or 0)) % CLOCK_RANGE
        if self._base_ms is None or was_idle or queue_ms > CLOCK_RANGE // 2:
            self._base_ms, queue_ms = delay_ms, 0
        round_trip_s = max(now - sent_at, 0.001)
        queue_s = min(queue_ms / 1000, round_trip_s)
        wanted = in_flight * min(1 + (TARGET_S - queue_s) / round_trip_s, _MAX_GROWTH)
        self._size = min(MAX_WINDOW, max(wanted, self.size(now)) if queue_s < TARGET_S else wanted)
        self._sized_at = now
