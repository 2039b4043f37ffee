"""Pools, stalls, a pool's summary and a waiting sender agree on what keeps an agent from working."""

import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.model.obstacle import obstacle_of
from fleettrio.core.notify.stalls import STALL_S
from fleettrio.core.outbound.pool import STALL_CHECK_S
from fleettrio.daemon.views.awaited import Awaited
from fleettrio.daemon.views.members import pool_state
from tests.support.core.pools import ModelPool, kill

CHANGES = {
    "working": lambda _: None,
    "dialog": lambda member: member.run(ev.AgentSeen(member.gid, "blocked", True)),
    "limit": lambda member: member.fail("usage-limit", 3_600),
    "login": lambda member: member.fail("login"),
    "dead": kill,
    "dead at a limit": lambda member: (member.fail("usage-limit", 3_600), kill(member)),
}


@pytest.mark.parametrize("host", ["alpha", "beta"])
@pytest.mark.parametrize(
    ("state", "reason", "needs_person", "pool_waits"),
    [
        ("working", "", False, True),
        ("dialog", "blocked", True, True),
        ("limit", "unavailable", False, True),
        ("login", "unavailable", True, False),
        ("dead", "away", True, False),
        ("dead at a limit", "away", True, False),
    ],
)
def test_readers_agree(host, state, reason, needs_person, pool_waits):
    pool = ModelPool(f"only@{host}")
    pool.send()
    pool.only.take()
    CHANGES[state](pool.only)
    pool.wait(3)
    queued = pool.send()
    direct = pool.alpha.send(f"only@{host}")
    pool.only.wait(STALL_S + 2 * STALL_CHECK_S)

    gateway = pool.alpha.gateway
    now = pool.world.clock.now
    obstacle = obstacle_of(gateway.roster.find(pool.only.gid))
    assert ((obstacle.reason, obstacle.needs_person) if obstacle else ("", False)) == (reason, needs_person)
    assert gateway.pools.members.may_become_free(pool.alpha.sent(direct), now) == pool_waits
    assert bool(gateway.components.stalls.lasting(now)) == needs_person
    assert pool_state(pool.alpha.sent(queued), gateway, now.wall).able == (0 if reason else 1)
    assert Awaited(gateway, now).status(pool.alpha.sent(direct))[0] == reason
