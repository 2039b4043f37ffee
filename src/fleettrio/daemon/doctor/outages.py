"""The checks of agents that get no work. Only a local agent that needs a person fails one; the others are warnings."""

from collections.abc import Iterable

from fleettrio.core.gateway import Gateway
from fleettrio.core.model.rows import Entity, PeerEntity
from fleettrio.core.tasks.availability import needs_person
from fleettrio.daemon.views.members import resting_view
from fleettrio.daemon.views.outages import unavailable_view, until_text
from fleettrio.daemon.views.times import dated
from fleettrio.ids import HostId, Now, WallMs
from fleettrio.schema import Check
from fleettrio.states import outage_advice, outage_text, rest_advice, rest_text


def outage_problems(gateway: Gateway, now: WallMs) -> list[Check]:
    return [check for check in _checks(gateway.roster.entities.values(), gateway, now) if not check.ok]


def outage_warnings(gateway: Gateway, now: Now) -> list[Check]:
    agents: list[Entity | PeerEntity] = [*gateway.roster.entities.values(), *gateway.roster.remote_entities.values()]
    checks = [check for check in _checks(agents, gateway, now.wall) if check.ok]
    for agent in agents:
        if rest := resting_view(agent.gid, gateway, now):
            address = gateway.roster.address(agent.gid, HostId(""))
            detail = rest_text(address, rest.failures, dated(rest.until, now.wall))
            checks.append(Check(f"member {address}", True, detail, rest_advice(address), "resting", warning=True))
    stalls = gateway.components.stalls.lasting(now)
    return checks + [Check(one.subject, True, one.text, one.advice, one.reason, warning=True) for one in stalls]


def _checks(agents: Iterable[Entity | PeerEntity], gateway: Gateway, now: WallMs) -> Iterable[Check]:
    for agent in agents:
        if agent.unavailable and (outage := unavailable_view(agent, gateway, now)):
            address = gateway.roster.address(agent.gid, HostId(""))
            is_ok = isinstance(agent, PeerEntity) or not needs_person(agent.unavailable, agent.outage_tries)
            detail = outage_text(address, outage.reason, outage.text, until_text(outage, now))
            fix = outage_advice(address, outage.reason)
            yield Check(f"agent {address}", is_ok, detail, fix, outage.reason, warning=is_ok)
