"""Named deadlines, kept as data so that the core needs no clock.

A timer's name is a tuple, and setting the same name again reschedules it. Stale heap entries are dropped when they
reach the top, and the heap is rebuilt once they are in the majority. Otherwise a message that is delivered immediately
could leave an entry behind for 14 days.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator

from fleettrio.ids import Now, Seconds, WallMs

__all__ = ("EARLIEST", "NEVER", "Timers", "at_wall")

Name = tuple[str, ...]
_STALE_ALLOWED = 64
EARLIEST = Seconds(0.0)
"""A monotonic time earlier than any deadline."""
NEVER = Seconds(float("inf"))


def at_wall(wall: WallMs, now: Now) -> Seconds:
    """Convert a wall time to monotonic time, assuming that the wall clock is not adjusted in between."""
    return Seconds(now.mono + (wall - now.wall) / 1000)


class Timers:
    """A heap of named deadlines on the monotonic clock."""

    def __init__(self) -> None:
        self._at: dict[Name, Seconds] = {}
        self._heap: list[tuple[Seconds, Name]] = []

    def set(self, name: Name, at: Seconds) -> None:
        if self._at.get(name) != at:
            self._at[name] = at
            heapq.heappush(self._heap, (at, name))
            if len(self._heap) > _STALE_ALLOWED + 2 * len(self._at):
                self._heap = [(deadline, timer) for timer, deadline in self._at.items()]
                heapq.heapify(self._heap)

    def set_if_unset(self, name: Name, at: Seconds) -> None:
        if name not in self._at:
            self.set(name, at)

    def set_if_earlier(self, name: Name, at: Seconds) -> None:
        if at < self._at.get(name, NEVER):
            self.set(name, at)

    def cancel(self, name: Name) -> None:
        self._at.pop(name, None)

    def bring_forward(self, seconds: float) -> None:
        """Move every deadline earlier, to make up for time during which the monotonic clock was suspended."""
        self._at = {name: Seconds(at - seconds) for name, at in self._at.items()}
        self._heap = [(at, name) for name, at in self._at.items()]
        heapq.heapify(self._heap)

    def next(self) -> Seconds | None:
        """Return the earliest deadline, or None if no timer is set."""
        while self._heap:
            at, name = self._heap[0]
            if self._at.get(name) == at:
                return at
            heapq.heappop(self._heap)
        return None

    def due(self, now: Now) -> Iterator[Name]:
        """Remove and yield the due timers, earliest first, including any that are set during the iteration."""
        while (at := self.next()) is not None and at <= now.mono:
            _, name = heapq.heappop(self._heap)
            del self._at[name]
            yield name
