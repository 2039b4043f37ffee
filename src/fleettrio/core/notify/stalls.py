"""Notice tasks that will get nowhere until a person acts, and tell the operator once.

A pool is *stalled* if it has queued tasks, no member that can work, and no time at which one is expected back. So is a
member that has a task from this host and is absent, or that fetched it long ago and has no result. An agent that has
exited is reported while tasks from this host are queued for it or for its pool.

An agent can also look idle and accept nothing, for example because its program is missing. Whatever the cause, that is
a stall once the same task has been held for `STALL_S`. A pool's task counts for its pool, since it moves among members.
"""

from collections.abc import Callable, Iterable, Iterator

import msgspec

from fleettrio.core.files.receiving import WAITING_FOR_FILES
from fleettrio.core.fleet.roster import Roster, Target
from fleettrio.core.inbound.push import SCREEN
from fleettrio.core.model.actions import Action
from fleettrio.core.model.delegates import Delegations
from fleettrio.core.model.events import Event
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.rows import AgentStatus, SentRow
from fleettrio.core.model.timers import Timers
from fleettrio.core.outbound.pool import NO_MEMBER, STALL_CHECK_S, STALL_TIMER, Pools
from fleettrio.core.receipts.hold_reports import NOT_READY, HoldReports
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.outbox import Outbox
from fleettrio.ids import Gid, HostId, MsgId, Now, Seconds, WallMs, short_id

NO_RESULT = "no-result"
STALL_S = 120.0
"""How long a stall must last before it is reported."""


class StallCheckDue(Event, frozen=True):
    """Starts the checks for tasks that were not sent to a pool, so that sending one costs no timer."""


class Stall(msgspec.Struct, frozen=True):
    """A pool or a member whose tasks wait for a person."""

    subject: str
    reason: str
    text: str
    advice: str
    exited: str = ""
    """The address of an agent to relaunch."""
    task: SentRow | None = None
    """The oldest task that is held."""
    cause: str = ""
    """Why it is held. That may quote a client, so notifications leave it out."""


class Stalls:
    """Checks the pools for as long as this host has tasks without a result."""

    def __init__(
        self,
        roster: Roster,
        pools: Pools,
        outbox: Outbox,
        ledger: Ledger,
        holds: HoldReports,
        timers: Timers,
        delegations: Delegations,
        *,
        notify: Callable[[str, str, Now], Iterable[Action]],
    ) -> None:
        self._roster = roster
        self._pools = pools
        self._members = pools.members
        self._outbox = outbox
        self._ledger = ledger
        self._holds = holds
        self._timers = timers
        self._delegations = delegations
        self._notify = notify
        self._since: dict[str, Now] = {}
        self._held: dict[str, MsgId] = {}
        self._told: set[str] = set()
        self.handlers: Handlers = {StallCheckDue: lambda _, now: self._check(now)}
        self.timer_handlers: TimerHandlers = {STALL_TIMER[0]: lambda _, now: self._check(now)}

    def lasting(self, now: Now) -> list[Stall]:
        """Return the stalls that have been reported and still hold."""
        return [stall for stall in self._by_subject(now).values() if stall.subject in self._told]

    def began(self, stall: Stall) -> WallMs:
        """Return when a lasting stall was first seen."""
        return self._since[stall.subject].wall

    def needs_check(self, now: Now) -> bool:
        """Return whether anything is stalled, however briefly."""
        return bool(self._by_subject(now))

    def _check(self, now: Now) -> list[Action]:
        stalls = self._by_subject(now)
        if stalls or self._pools.queues or any(map(self._roster.find, self._members.rests.holders())):
            self._timers.set(STALL_TIMER, Seconds(now.mono + STALL_CHECK_S))
        self._since = {subject: self._first_seen(stall, now) for subject, stall in stalls.items()}
        self._held = {subject: stall.task.msg_id for subject, stall in stalls.items() if stall.task}
        told = self._told
        self._told = {subject for subject, at in self._since.items() if now.mono >= at.mono + STALL_S}
        new = [stall for subject, stall in stalls.items() if subject in self._told - told]
        return [action for one in new for action in self._notify(one.subject, f"{one.text}; {one.advice}", now)]

    def _first_seen(self, stall: Stall, now: Now) -> Now:
        """Count anew if another task is held now, as in a queue that a rate limit only slows down."""
        before = self._held.get(stall.subject)
        has_moved = before and stall.task and before != stall.task.msg_id and stall.subject not in self._told
        return now if has_moved else self._since.get(stall.subject, now)

    def _by_subject(self, now: Now) -> dict[str, Stall]:
        """Return one stall for each subject: the last that is found."""
        tasks = sorted(filter(self._awaits_injection, self._outbox.open_rows()), key=lambda row: row.msg_id)
        held = filter(None, (self._hold_stall(row, now) for row in reversed(tasks)))
        exits = map(self._exit_stall, dict.fromkeys(row.gid for row in tasks if self._has_exited(row, now)))
        stalls = (*held, *self._holder_stalls(now), *self._pool_stalls(tasks, now), *exits)
        return {stall.subject: stall for stall in stalls}

    def _awaits_injection(self, row: SentRow) -> bool:
        """Return whether an open message is a task for a push agent, and still wanted. A delegate follows its own."""
        agent = self._roster.find(row.gid)
        if agent is None or agent.takes != "push" or self._delegations.over(row.gid):
            return False
        return self._pools.may_hand_out(row) or (row.wants_reply and not row.recalling)

    def _hold_stall(self, row: SentRow, now: Now) -> Stall | None:
        if not self._looks_idle(row, now):
            return None
        received = self._ledger.rows.get(row.key)
        reason, cause = self._holds.reason(received, now) if received else self._outbox.reported_hold(row)
        if row.handoffs and not reason:  # it has just moved, which must not end its pool's stall
            reason = NOT_READY
        if reason not in (NOT_READY, SCREEN) or cause == WAITING_FOR_FILES:
            return None
        address = self._roster.address(row.gid, HostId(""))
        subject = f"pool {row.pool}" if row.pool else f"member {address}"
        text = f"tasks wait for {address}, which cannot accept them"
        return Stall(subject, reason, text, f"see `fleettrio show {short_id(row.msg_id)}`", task=row, cause=cause)

    def _looks_idle(self, row: SentRow, now: Now) -> bool:
        agent = self._roster.find(row.gid)
        is_idle = agent is not None and agent.status == AgentStatus.IDLE and not (agent.waits or agent.unavailable)
        return is_idle and self._members.is_reachable(row, now)

    def _pool_stalls(self, tasks: list[SentRow], now: Now) -> Iterator[Stall]:
        """Count a task as queued also in the inbox of a member that has since become unable to work."""
        stranded = {row.pool: row for row in tasks if row.pool and self._is_stranded(row, now)}
        first = filter(None, (self._outbox.tasks.get(queue[0][1]) for queue in self._pools.queues.values()))
        for row in (*stranded.values(), *first):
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

    def _is_stranded(self, row: SentRow, now: Now) -> bool:
        """Return whether a task's member cannot work. One that is absent has a stall of its own."""
        obstacle = self._members.obstacle(row.gid, now)
        return not self._is_expected(row, now) and not (obstacle and obstacle.is_absence)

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

    def _is_expected(self, member: Target | SentRow, now: Now) -> bool:
        """Return whether a member can work, or will at a known time."""
        obstacle = self._members.obstacle(member.gid, now)
        return self._members.is_reachable(member, now) and (obstacle is None or bool(obstacle.until))
