"""Decide which members of its pool a task may go to.

Rules:
1. A member and its host must support all that the task needs.
2. A task does not go again to a member that has failed or refused it, unless an outage was the cause. It can go again
   to one that it was withdrawn from.
3. A host would take the same id for a conflict, so a later copy names the one that it `replaces`. A task never returns
   to a member whose host does not understand that.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from fleettrio._util.answers import MAX_BODY_BYTES, MIN_BODY_BYTES
from fleettrio.core.fleet.roster import Roster, Target
from fleettrio.core.model import outage
from fleettrio.core.model.rows import Renewal, SentRow, SentState
from fleettrio.core.outbound.handoffs import attempts_of, handoffs_of
from fleettrio.core.outbound.pool_members import Members
from fleettrio.ids import Gid, HostId, Now


class Needs(msgspec.Struct, frozen=True):
    """What a task's request demands of a member."""

    attempts: int
    tried: frozenset[Gid]
    """The members that it had left when release 0.3.0 stored it."""
    fresh: bool = False
    body_bytes: int = 0

    @staticmethod
    def of(request: Mapping[str, Any]) -> Needs:
        return Needs(
            attempts=request.get("attempts", 1),
            tried=frozenset(request.get("tried", ())),
            fresh=request.get("fresh", False),
            body_bytes=len(request["body"]),
        )


class Takers:
    """Matches members with tasks, whether or not they are free."""

    def __init__(self, roster: Roster, members: Members) -> None:
        self._roster = roster
        self._members = members

    def takes_size(self, host: HostId, body_bytes: int) -> bool:
        """Return whether a body is within a host's limit. One that announces no limit is tried, and may refuse it."""
        return body_bytes <= MIN_BODY_BYTES or body_bytes <= (self._roster.body_limit_of(host) or MAX_BODY_BYTES)

    def allows(self, member: Target, needs: Needs, row: SentRow) -> bool:
        """Return whether a member may get the task of `row`."""
        if member.gid in needs.tried or not self.takes_size(member.host, needs.body_bytes):
            return False
        if needs.fresh and not ((entity := self._roster.find(member.gid)) and entity.renewal):
            return False
        earlier = [handoff for handoff in handoffs_of(row) if handoff.gid == member.gid]
        return all(one.state is SentState.RECALLED or one.reason in outage.REASONS for one in earlier)

    def may_refuse(self, member: Target, needs: Needs) -> bool:
        """Return whether a member is likely to keep its conversation, although the task would need a new one."""
        entity = self._roster.find(member.gid)
        return entity is not None and (needs.fresh or entity.fresh) and entity.renewal is not Renewal.ABLE

    def is_hopeless(self, members: list[Target], needs: Needs, row: SentRow, now: Now) -> bool:
        """Return whether a task that has left a member should end instead of waiting for one of `members`.

        One that was never delivered waits as a new task does: also for an absent member, or for the pool's first.
        """
        members = [member for member in members if not self._roster.is_cut_off(member.host)]
        allowed = [member for member in members if self.allows(member, needs, row)]
        if attempts_of(row):
            return not any(self._members.may_become_free(member, now) for member in allowed)
        return not allowed and not all(map(self._members.is_leaving, members))


def replaced_leaf(row: SentRow, member: Target) -> bytes | None:
    """Return the hash of the task's last copy for which a member's host has an outcome, if any."""
    return next((one.leaf for one in reversed(handoffs_of(row)) if one.gid == member.gid and one.leaf), None)
