"""Notice pool tasks that will get nowhere until a person acts, and tell the operator once.

A pool is *stalled* if it has queued tasks, no member that can work, and no time at which one is expected back. So is a
member that has a task from this host, and is away or disconnected.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

import msgspec

from fleettrio.core.fleet.roster import Roster, Target
from fleettrio.core.model.actions import Action
from fleettrio.core.model.handlers import TimerHandlers
from fleettrio.core.model.timers import Timers
from fleettrio.core.outbound.pool import NO_MEMBER, STALL_CHECK_S, STALL_TIMER, Pools
from fleettrio.core.state.outbox import Outbox
from fleettrio.ids import HostId, Now, Seconds, WallMs

__all__ = ("STALL_S", "Stall", "Stalls")

STALL_S = 120.0
"""How long a stall must last before it is reported."""


class Stall(msgspec.Struct, frozen=True):
    """A pool or a member whose tasks wait for a person."""

    subject: str
    reason: str
    text: str
    advice: str


class Stalls:
    """Checks the pools for as long as this host has tasks without a result."""

    def __init__(
        self,
        roster: Roster,
        pools: Pools,
        outbox: Outbox,
        timers: Timers,
        *,
        notify: Callable[[str, str, Now], Iterable[Action]],
    ) -> None:
        self._roster = roster
        self._pools = pools
        self._members = pools.members
        self._outbox = outbox
        self._timers = timers
        self._notify = notify
        self._since: dict[str, Now] = {}
        self._told: set[str] = set()
        self.timer_handlers: TimerHandlers = {STALL_TIMER[0]: lambda _, now: self._check(now)}

    def lasting(self, now: Now) -> list[Stall]:
        """Return the stalls that have been reported and still hold."""
        return [stall for stall in dict.fromkeys(self._find(now)) if stall.subject in self._told]

    def began(self, stall: Stall) -> WallMs:
        """Return when a lasting stall was first seen."""
        return self._since[stall.subject].wall

    def _check(self, now: Now) -> list[Action]:
        if self._pools.queues or any(map(self._roster.find, self._members.rests.holders())):
            self._timers.set(STALL_TIMER, Seconds(now.mono + STALL_CHECK_S))
        stalls = {stall.subject: stall for stall in self._find(now)}
        self._since = {subject: self._since.get(subject, now) for subject in stalls}
        told, self._told = self._told, {subject for subject, at in self._since.items() if now.mono >= at.mono + STALL_S}
        new = [stall for subject, stall in stalls.items() if subject in self._told - told]
        return [action for one in new for action in self._notify(one.subject, f"{one.text}; {one.advice}", now)]

    def _find(self, now: Now) -> Iterator[Stall]:
        for queue in self._pools.queues.values():
            row = self._outbox.tasks.get(queue[0][1])
            if row and not any(self._is_expected(member, now) for member in self._pools.candidates(row)):
                text = f"tasks are queued for {row.pool}, but none of its members can work"
                yield Stall(f"pool {row.pool}", NO_MEMBER, text, "see `fleettrio list`, and start or repair a member")
        for gid in self._members.rests.holders():
            obstacle = self._members.obstacle(gid, now)
            if self._roster.find(gid) and obstacle and obstacle.is_absence:
                address = self._roster.address(gid, HostId(""))
                text = f"{address} has a pool task without a result, and is {obstacle.reason}"
                advice = "if its program has exited, start it again, or remove it with `fleettrio detach NAME --forget`"
                yield Stall(f"member {address}", obstacle.reason, text, advice)

    def _is_expected(self, member: Target, now: Now) -> bool:
        """Return whether a member can work, or will at a known time."""
        obstacle = self._members.obstacle(member.gid, now)
        return self._members.is_reachable(member, now) and (obstacle is None or bool(obstacle.until))
