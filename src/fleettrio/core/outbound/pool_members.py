"""Decide which members of a pool are free for a task, from the roster and from the tasks that this host handed out.

A member is free if its host is reachable, it is idle, and it has no task from this host. A delivered task stops
counting after `HOLD_S` even without a reply, since not every agent reports the end of its work. The member's status
then decides, and at worst a second task waits in its inbox, from where it can be withdrawn.

A member with running workers (`core.tasks.workers`) announces its *room*, and is free until it has that many tasks from
this host. It gets only one while it is suspect, or after a task could not be sent to it.

A member with pending work is not free, however long that takes. But one that is idle and waits only for replies can
take a task that was sent for another task. Otherwise a pool whose members all ask that pool would deadlock.

A member that a task could not be sent to is tried again after 1 s, and twice as long after each further failure.
`core.outbound.resting` deals with one that fails its tasks.
"""

from collections.abc import Collection, Iterable

import msgspec

from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.presence import DEBOUNCE_S
from fleettrio.core.fleet.roster import Roster, Target
from fleettrio.core.model import outage
from fleettrio.core.model.delegates import ROLE
from fleettrio.core.model.endings import SESSION_ENDED
from fleettrio.core.model.obstacle import Obstacle, obstacle_of
from fleettrio.core.model.outcome import Outcome, may_get_reply, outcome_of
from fleettrio.core.model.rows import (
    ABSENT_STATUSES,
    AgentStatus,
    Entity,
    PeerEntity,
    SentRow,
    SentState,
    Source,
    Waits,
)
from fleettrio.core.model.timers import EARLIEST, NEVER
from fleettrio.core.outbound.resting import Rests, Standing
from fleettrio.core.state.open_requests import awaits_reply
from fleettrio.core.state.outcomes import is_open
from fleettrio.ids import Gid, HostId, MsgId, Now, Seconds
from fleettrio.wire.envelope import Kind

HOLD_S = 10.0
RETURN_S = 60.0
"""How long a disconnected client may take to fetch again after it has finished a task."""
MAX_BACKOFF_S = 60.0
STATUS_LAG_S = DEBOUNCE_S + 0.5
"""The time after a receipt for which a remote agent's announcement may be out of date."""
_CHANGES_STATUS = frozenset({SESSION_ENDED, *outage.REASONS})
_MAX_RECORDS = 4_096

Rank = tuple[bool, bool, bool, int, Seconds]


class _Record(msgspec.Struct):
    """What this host's tasks have shown about one member."""

    open: set[MsgId] = set()
    """The tasks that it has yet to acknowledge."""
    task: MsgId | None = None
    """The latest task, which the fields below describe."""
    busy_until: Seconds = EARLIEST
    finished_at: Seconds = EARLIEST
    backoff_s: float = 0.0
    is_between_turns: bool = False
    """Its host has reported that `task` has pending work."""


_NO_RECORD = _Record()


class Members:
    """Tracks the availability of the agents that may take pool tasks."""

    def __init__(self, roster: Roster, links: Links, rests: Rests) -> None:
        self.rests = rests
        self._roster = roster
        self._links = links
        self._records: dict[Gid, _Record] = {}

    def of(self, addresses: Iterable[str], sender: Gid) -> list[Target]:
        """Return the agents that match. Omit the sender, supervised agents, and bridged ones, of unknown status."""
        found = {target.gid: target for address in addresses for target in self._roster.matching(address)}
        return [
            target
            for target in found.values()
            if target.gid != sender and target.host not in self._roster.bridged and self._entity(target).role != ROLE
        ]

    def free(self, addresses: Iterable[str], sender: Gid, now: Now) -> list[Target]:
        """Return the members that can take a task, including those for which `waits` holds.

        They are in the order of `rank`.
        """
        free = [target for target in self.of(addresses, sender) if self.is_free(target, now)]
        return sorted(free, key=lambda one: self.rank(one, now))

    def rank(self, target: Target, now: Now) -> Rank:
        """Return a key that sorts first the member which should get the next task.

        First come those known to be running, among them those that wait for nothing, then those with the fewest tasks,
        then the longest without one. Suspects come last.
        """
        record, is_suspect = self._record(target), self.rests.is_suspect(target.gid)
        return is_suspect, not self.is_running(target, now), self.waits(target), len(record.open), record.busy_until

    def share(self, taker: Target, holder: Gid) -> int:
        """Return how many of the holder's overdue tasks a free member may take over.

        That is half of them if it has nothing to do. Those beyond the holder's room all return to the queue.
        """
        held, has = len(self._records.get(holder, _NO_RECORD).open), len(self._record(taker).open)
        spare = self._room(taker.gid) - has
        if held > self._room(holder):
            return max(spare, held - self._room(holder))
        return 0 if has else min(spare, max(1, (held + 1) // 2))

    def may_become_free(self, member: Target | SentRow, now: Now) -> bool:
        """Return whether a task should keep waiting for a member, however long that may take.

        A dialog needs a person too, but it is an ordinary part of a turn, and no reason to fail a task.
        """
        if self._roster.is_cut_off(_host(member)):
            return False
        obstacle = self.obstacle(member.gid, now)
        return obstacle is None or not obstacle.needs_person or obstacle.reason == AgentStatus.BLOCKED

    def obstacle(self, gid: Gid, now: Now) -> Obstacle | None:
        """Return why a member cannot work. A disconnected client is expected back during and just after a task."""
        has_just_finished = now.mono < self._records.get(gid, _NO_RECORD).finished_at + RETURN_S
        return obstacle_of(self._roster.find(gid), may_reconnect=has_just_finished or self.rests.is_busy(gid, now))

    def undelivered(self, target: Target) -> Collection[MsgId]:
        """Return the tasks that a member has yet to acknowledge, if they leave it no room for another."""
        tasks = self._record(target).open
        return tasks if len(tasks) >= self._room(target.gid) else ()

    def is_disconnected(self, member: Target | SentRow) -> bool:
        entity = self._roster.find(member.gid)
        return entity is not None and entity.disconnected

    def is_leaving(self, target: Target) -> bool:
        return self._entity(target).status in (AgentStatus.STOPPING, AgentStatus.GONE)

    def has_died(self, row: SentRow, now: Now) -> bool:
        """Return whether the host of a task's member, which is online, says that the member's session has ended."""
        entity = self._roster.find(row.gid)
        is_absent = entity.status in ABSENT_STATUSES if entity else self._roster.is_removed(row.gid)
        return is_absent and self.is_reachable(row, now)

    def is_working_on(self, row: SentRow, now: Now) -> bool:
        """Return whether a task has been delivered to a member that is online and able to work."""
        entity = self._roster.find(row.gid)
        is_able = entity is not None and not entity.unavailable and entity.status not in ABSENT_STATUSES
        return is_able and awaits_reply(row) and self.is_reachable(row, now)

    def working(self, members: Iterable[Target], now: Now) -> list[Target]:
        """Return the members for which a suspect rests."""
        return [one for one in members if not self.rests.is_suspect(one.gid) and self._works(one, now)]

    def resting(self, gid: Gid, now: Now) -> Standing | None:
        """Return the standing of an agent that gets no tasks from this host because it has failed too many."""
        standing = self.rests.before_trial(gid, now)
        return standing if standing and self.working(self.of(standing.pool.split(","), gid), now) else None

    def _works(self, target: Target, now: Now) -> bool:
        is_present = self.is_running(target, now) or not self.is_reachable(target, now)
        is_succeeding = self.rests.has_answered(target.gid) and is_present
        return (is_succeeding or self.rests.is_busy(target.gid, now)) and self.may_become_free(target, now)

    def waits(self, target: Target) -> bool:
        """Return whether a member has pending work."""
        return bool(self._entity(target).waits)

    def is_running(self, target: Target, now: Now) -> bool:
        """Return whether a free member would take a task now. A pull client is idle whether or not it is running."""
        entity = self._entity(target)
        is_listening = entity.takes == "push" or entity.wakes or entity.room > 0
        return is_listening or now.mono < self._record(target).finished_at + HOLD_S

    def is_reachable(self, target: Target | SentRow, now: Now) -> bool:
        """Return whether the host of a member, or of a task that one has, is online."""
        host = _host(target)
        if self._roster.is_local(host):
            return True
        return not self._roster.is_offline(host, now.wall) and not self._links.link_for(host, Kind.SEND).send_error()

    def revocation_error(self, hosts: Collection[HostId]) -> tuple[str, str] | None:
        """Return the reason code and error text if there are `hosts`, and a revocation has cut off all of them."""
        is_cut_off = hosts and all(map(self._roster.is_cut_off, hosts))
        return self._links.barrier(min(hosts), Kind.SEND) if is_cut_off else None

    def may_be_working(self, row: SentRow, now: Now) -> bool:
        """Return whether the member that may have received a task may still be working on it."""
        entity = self._roster.find(row.gid)
        if entity is not None and entity.waits:  # its tasks may overlap, so the end of another proves nothing
            return True
        if entity is None or self._records.get(row.gid, _NO_RECORD).finished_at > now.mono - HOLD_S:
            return False
        return (
            entity.takes == "pull"
            or entity.status in (AgentStatus.WORKING, AgentStatus.BLOCKED)
            or not self.is_reachable(row, now)
        )

    def on_task_changed(self, row: SentRow, now: Now) -> None:
        """Update the member that has the task of `row`."""
        self.rests.on_task_changed(row, now)
        record = self._records.get(row.gid) or self._new_record(row.gid)
        if is_open(row):
            record.open.add(row.msg_id)
            record.task, record.busy_until, record.is_between_turns = row.msg_id, NEVER, False
            return
        record.open.discard(row.msg_id)
        is_finished = bool(row.answered_by or row.answer)
        if is_finished:
            record.finished_at = now.mono
        if record.task != row.msg_id:
            return
        outcome = outcome_of(row)
        if outcome is Outcome.FAILED and row.said_by is Source.OWN:
            wait_s = record.backoff_s = min(2 * record.backoff_s or 1.0, MAX_BACKOFF_S)
        elif outcome in (Outcome.DELIVERED, Outcome.UNCONFIRMED) and row.wants_reply and not is_finished:
            wait_s, record.backoff_s = HOLD_S, 0.0
        else:
            may_lag = row.reason in _CHANGES_STATUS and not self._roster.is_local(row.to_host)
            wait_s, record.backoff_s = STATUS_LAG_S if may_lag else 0.0, 0.0
        record.busy_until, record.is_between_turns = Seconds(now.mono + wait_s), bool(row.waits_for)

    def on_task_left(self, row: SentRow, now: Now) -> None:
        """Update a member whose result no longer matters, whether or not it has one."""
        is_abandoned = may_get_reply(row)
        self.on_task_changed(msgspec.structs.replace(row, state=SentState.RECALLED) if is_abandoned else row, now)

    def clear(self) -> None:
        self._records.clear()

    def is_free(self, target: Target, now: Now) -> bool:
        entity, record, room = self._entity(target), self._record(target), self._room(target.gid)
        is_held = room == 1 and now.mono < record.busy_until and not (record.is_between_turns and entity.waits)
        if (
            is_held
            or len(record.open) >= room
            or entity.full
            or entity.unavailable
            or not self.is_reachable(target, now)
            or self._roster.outdated(target.host, now.wall)
        ):
            return False
        if entity.waits:
            return entity.waits is Waits.REQUESTS and (
                isinstance(entity, PeerEntity) or entity.status == AgentStatus.IDLE
            )
        may_lag = isinstance(entity, PeerEntity) and now.mono < record.finished_at + STATUS_LAG_S
        return entity.status == AgentStatus.IDLE or (
            entity.status == AgentStatus.WORKING and (may_lag or entity.room > 0)
        )

    def _room(self, gid: Gid) -> int:
        entity = self._roster.find(gid)
        if entity is None or entity.room <= 1 or entity.takes != "pull":
            return 1
        return 1 if self._records.get(gid, _NO_RECORD).backoff_s or self.rests.is_suspect(gid) else entity.room

    def _entity(self, target: Target) -> Entity | PeerEntity:
        return self._roster.entities.get(target.gid) or self._roster.remote_entities[target.gid]

    def _record(self, target: Target) -> _Record:
        return self._records.get(target.gid, _NO_RECORD)

    def _new_record(self, gid: Gid) -> _Record:
        if len(self._records) >= _MAX_RECORDS:
            self._records = {known: record for known, record in self._records.items() if self._roster.knows(known)}
        return self._records.setdefault(gid, _Record())


def _host(member: Target | SentRow) -> HostId:
    return member.host if isinstance(member, Target) else member.to_host
