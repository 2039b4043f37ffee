"""Explain which members of a pool can take no task, however long it waits for its turn."""

import msgspec

from fleettrio.core.fleet.roster import Target
from fleettrio.core.gateway import Gateway
from fleettrio.core.inbound.loop_guard import LOOP
from fleettrio.core.model.rows import SentRow
from fleettrio.daemon.views.outages import unavailable_view, until_text
from fleettrio.daemon.views.times import dated
from fleettrio.ids import Gid, Now, WallMs, short_id
from fleettrio.schema import Resting
from fleettrio.states import outage_text, rest_text

_MAX_CAUSES = 3


class PoolState(msgspec.Struct, frozen=True):
    """The members that a queued task may go to."""

    members: int
    able: int
    """Those that are free, or will be when they have finished their work."""
    causes: str
    """Why the others are not."""
    until: str
    """The earliest time at which one of them is expected back, if any."""

    @property
    def summary(self) -> str:
        if not self.members:
            return "no member can take it; spawn one, or cancel the task"
        if self.able:
            return f"{self.able} of {self.members} can work" + (self.causes and f"; {self.causes}")
        return f"none can work{self.until and f' until {self.until}'}; {self.causes}"


def pool_state(row: SentRow, gateway: Gateway, now: WallMs) -> PoolState:
    members = gateway.pools.candidates(row)
    obstacles = sorted(filter(None, (_obstacle(member, gateway, now) for member in members)), key=_earliest_first)
    causes = [*dict.fromkeys(cause for cause, _ in obstacles)]
    more = f" and {len(causes) - _MAX_CAUSES} more" if len(causes) > _MAX_CAUSES else ""
    until = dated(obstacles[0][1], now) if obstacles and obstacles[0][1] else ""
    return PoolState(len(members), len(members) - len(obstacles), ", ".join(causes[:_MAX_CAUSES]) + more, until)


def resting_view(gid: Gid, gateway: Gateway, now: Now) -> Resting | None:
    """Describe a resting member. The text of its last failure is left out, since any caller may list the agents."""
    standing = gateway.pools.members.resting(gid, now)
    return Resting(standing.failures, standing.reason, standing.until) if standing else None


def _earliest_first(obstacle: tuple[str, int]) -> tuple[bool, int, str]:
    cause, until = obstacle
    return not until, until, cause


def _obstacle(member: Target, gateway: Gateway, now: WallMs) -> tuple[str, int] | None:
    """Return why a member can take no task, and until when, or 0 if that is unknown."""
    if gateway.roster.is_offline(member.host, now):
        if down := gateway.ssh.outage(member.host, now):
            return down.text, 0
        return f"host {member.host} is offline" if gateway.link.is_open else "this host has no broker connection", 0
    if gateway.roster.outdated(member.host, now):
        return f"fleettrio on {member.host} needs an update", 0
    address = f"{member.name}@{member.host}"
    checked = Now(mono=gateway.pools.checked_at, wall=now)
    if outage := unavailable_view(gateway.roster.find(member.gid), gateway, now):
        return outage_text(address, outage.reason, until=until_text(outage, now)), outage.until or 0
    if obstacle := gateway.pools.members.obstacle(member.gid, checked):
        return f"{address} is {obstacle.reason}", 0
    if rest := resting_view(member.gid, gateway, checked):
        return rest_text(address, rest.failures, dated(rest.until, now)), rest.until
    tasks = gateway.pools.members.undelivered(member)
    if tasks and all((row := gateway.outbox.tasks.get(each)) and row.reason == LOOP for each in tasks):
        return f"{address} has {short_id(min(tasks))}, which is held as a message loop", 0
    return None
