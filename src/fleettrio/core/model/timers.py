"""Named deadlines, kept as data so that the core needs no clock.

A timer's name is a tuple, and setting the same name again reschedules it. Stale heap entries are dropped when they
reach the top, and the heap is rebuilt once they are in the majority. Otherwise a message that is delivered immediately
could leave an entry behind for 14 days.
"""

import heapq
from collections.abc import Callable, Iterator

from fleettrio.core.model.actions import Action
from fleettrio.ids import HostId, Now, Seconds, WallMs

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


class HostRetries:
    """Lets components ask a silent host again: with backoff, and at once when it returns."""

    def __init__(self, timers: Timers) -> None:
        self._timers = timers
        self._delays: dict[Name, float] = {}
        self._listeners: list[Callable[[HostId, Now], list[Action] | None]] = []

    def on_return(self, ask: Callable[[HostId, Now], list[Action] | None]) -> None:
        """Register a function to call whenever a host becomes reachable."""
        self._listeners.append(ask)

    def peer_online(self, host: HostId, now: Now) -> list[Action]:
        return [action for ask in self._listeners for action in ask(host, now) or ()]

    def back_off(self, name: Name, first_s: float, max_s: float, now: Now) -> None:
        """Set a timer `first_s` ahead, and twice as far with each further call until `reset`."""
        delay_s = self._delays.get(name, first_s)
        self._delays[name] = min(2 * delay_s, max_s)
        self._timers.set(name, Seconds(now.mono + delay_s))

    def reset(self, name: Name) -> None:
        self._delays.pop(name, None)
