"""Exponential backoff for polling a condition that is usually, but not always, met at once."""

import trio

FIRST_S = 0.001


class Backoff:
    """A series of delays that starts at `first_s` seconds and is multiplied by `growth` up to `max_s`."""

    def __init__(self, max_s: float, first_s: float = FIRST_S, growth: float = 2.0) -> None:
        self._growth = growth
        self._next_s = min(first_s, max_s)
        self._max_s = max_s

    async def pause(self) -> None:
        """Sleep for the next delay. A cancelled sleep still advances the series."""
        pause_s, self._next_s = self._next_s, min(self._growth * self._next_s, self._max_s)
        await trio.sleep(pause_s)
