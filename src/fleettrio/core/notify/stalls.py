"""Notice tasks that will get nowhere until a person acts, and tell the operator once.

A pool is *stalled* if it has queued tasks, no member that can work, and no time at which one is expected back. So is a
member that has a task from this host and is absent, or that fetched it long ago and has no result. An agent that has
exited is reported while tasks from this host are queued for it or for its pool.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

import msgspec

from fleettrio.core.fleet.roster import Roster, Target
from fleettrio.core.model.actions import Action
from fleettrio.core.model.delegates import Delegations
from fleettrio.core.model.events import Event
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.rows import AgentStatus, SentRow
from fleettrio.core.model.timers import Timers
from fleettrio.core.outbound.pool import NO_MEMBER, STALL_CHECK_S, STALL_TIMER, Pools
from fleettrio.core.state.outbox import Outbox
from fleettrio.ids import Gid, HostId, Now, Seconds, WallMs

__all__ = ("NO_RESULT", "STALL_S", "RecipientsAway", "Stall", "Stalls")

NO_RESULT = "no-result"
STALL_S = 120.0
"""How long a stall must last before it is reported."""


class RecipientsAway(Event, frozen=True):
    """Starts the checks for tasks that were not sent to a pool, so that sending one costs no timer."""


class Stall(msgspec.Struct, frozen=True):
    """A pool or a member whose tasks wait for a person."""

    subject: str
    reason: str
    text: str
    advice: str
    exited: str = ""
    """The address of an agent to relaunch."""


class Stalls:
    """Checks the pools for as long as this host has tasks without a result."""

    def __init__(
        self,
        roster: Roster,
        pools: Pools,
        outbox: Outbox,
        timers: Timers,
        delegations: Delegations,
        *,
        notify: Callable[[str, str, Now], Iterable[Action]],
    ) -> None:
        self._roster = roster
        self._pools = pools
        self._members = pools.members
        self._outbox = outbox
        self._timers = timers
        self._delegations = delegations
        self._notify = notify
        self._since: dict[str, Now] = {}
        self._told: set[str] = set()
        self.handlers: Handlers = {RecipientsAway: lambda _, now: self._check(now)}
        self.timer_handlers: TimerHandlers = {STALL_TIMER[0]: lambda _, now: self._check(now)}

    def lasting(self, now: Now) -> list[Stall]:
        """Return the stalls that have been reported and still hold."""
        return [stall for stall in self._by_subject(now).values() if stall.subject in self._told]

    def began(self, stall: Stall) -> WallMs:
        """Return when a lasting stall was first seen."""
        return self._since[stall.subject].wall

    def away_recipients(self, now: Now) -> list[Gid]:
        """Return the agents that have exited and have a task from this host in their inbox."""
        rows = {row.gid: row for row in self._outbox.open_rows() if row.wants_reply and not row.recalling}
        return [gid for gid, row in rows.items() if self._has_exited(row, now) and not self._delegations.over(gid)]

    def _check(self, now: Now) -> list[Action]:
        stalls = self._by_subject(now)
        if stalls or self._pools.queues or any(map(self._roster.find, self._members.rests.holders())):
            self._timers.set(STALL_TIMER, Seconds(now.mono + STALL_CHECK_S))
        self._since = {subject: self._since.get(subject, now) for subject in stalls}
        told = self._told
        self._told = {subject for subject, at in self._since.items() if now.mono >= at.mono + STALL_S}
        new = [stall for subject, stall in stalls.items() if subject in self._told - told]
        return [action for one in new for action in self._notify(one.subject, f"{one.text}; {one.advice}", now)]

    def _by_subject(self, now: Now) -> dict[str, Stall]:
        recipients = map(self._exit_stall, self.away_recipients(now))
        return {stall.subject: stall for stall in (*self._holder_stalls(now), *self._pool_stalls(now), *recipients)}

    def _pool_stalls(self, now: Now) -> Iterator[Stall]:
        for row in filter(None, (self._outbox.tasks.get(queue[0][1]) for queue in self._pools.queues.values())):
            members = self._pools.candidates(row)
            exits = [self._exit_stall(member.gid) for member in members if self._has_exited(member, now)]
            if any(self._is_expected(member, now) for member in members):
                yield from exits
                continue
            text = f"tasks are queued for {row.pool}, but none of its members can work"
            advice = exits[0].advice if exits else "see `fleettrio list`, and start or repair a member"
            yield Stall(f"pool {row.pool}", NO_MEMBER, text, advice, exits[0].exited if exits else "")

    def _holder_stalls(self, now: Now) -> Iterator[Stall]:
        for gid in self._members.rests.holders():
            if (agent := self._roster.find(gid)) is None:
                continue
            address = self._roster.address(gid, HostId(""))
            advice = "if its program has exited, start it again, or remove it with `fleettrio detach NAME --forget`"
            obstacle = self._members.obstacle(gid, now)
            if obstacle and obstacle.is_absence:
                text = f"{address} has a pool task without a result, and is {obstacle.reason}"
                yield Stall(f"member {address}", obstacle.reason, text, advice)
            elif agent.takes == "pull" and self._is_overdue(gid, now):
                text = f"{address} fetched a pool task long ago, and has not answered it"
                yield Stall(f"member {address}", NO_RESULT, text, "check its program")

    def _is_overdue(self, gid: Gid, now: Now) -> bool:
        """Return whether a client acknowledged its last task long ago. Its own host does not follow such a task."""
        return not self._members.rests.is_busy(gid, now) and all(row.gid != gid for row in self._outbox.open_rows())

    def _has_exited(self, member: Target | SentRow, now: Now) -> bool:
        agent = self._roster.find(member.gid)
        if agent is None or agent.takes != "push" or not self._members.is_reachable(member, now):
            return False
        obstacle = self._members.obstacle(member.gid, now)
        return obstacle is not None and obstacle.reason == AgentStatus.AWAY

    def _exit_stall(self, gid: Gid) -> Stall:
        address = self._roster.address(gid, HostId(""))
        text = f"tasks wait for {address}, which is away"
        return Stall(f"member {address}", AgentStatus.AWAY.value, text, f"run `fleettrio relaunch {address}`", address)

    def _is_expected(self, member: Target, now: Now) -> bool:
        """Return whether a member can work, or will at a known time."""
        obstacle = self._members.obstacle(member.gid, now)
        return self._members.is_reachable(member, now) and (obstacle is None or bool(obstacle.until))
