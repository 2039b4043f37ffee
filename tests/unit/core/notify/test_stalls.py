"""The operator hears once of pool tasks that wait for a person, and `doctor` warns for as long as they do."""

import pytest

from fleettrio.core.model import requests as ask
from fleettrio.core.notify.stalls import STALL_S
from fleettrio.core.outbound.pool import STALL_CHECK_S
from fleettrio.daemon.api.admin.outage_checks import outage_warnings
from tests.support.core.builders import agent
from tests.support.core.pools import ModelPool, kill

NOTICED_S = STALL_S + 2 * STALL_CHECK_S


def with_a_queued_task():
    pool = ModelPool("only@beta", notify_on=("blocked",))
    pool.send()
    pool.only.take()
    pool.send()
    return pool


def warnings(pool):
    return [(check.reason, check.ok) for check in outage_warnings(pool.alpha.gateway, pool.world.clock.now)]


def test_pool_whose_members_are_away_is_reported_once():
    pool = with_a_queued_task()
    kill(pool.only)
    pool.wait(3)
    pool.only.wait(STALL_S - 4)
    assert (pool.alpha.notified, warnings(pool)) == ([], [])
    pool.only.wait(900)
    assert ([one.what for one in pool.alpha.notified], warnings(pool)) == (["blocked"], [("no-member", True)])
    pool.join("new@alpha")
    assert warnings(pool) == []


@pytest.mark.parametrize("is_at_limit", [False, True])
def test_member_that_works_or_has_a_reset_time_is_no_stall(is_at_limit):
    pool = with_a_queued_task()
    if is_at_limit:
        pool.only.fail("usage-limit", 3_600)
    pool.only.wait(NOTICED_S)
    assert (pool.alpha.notified, warnings(pool)) == ([], [("usage-limit", True)] * is_at_limit)


def test_task_in_the_inbox_of_a_client_that_never_connects_is_reported():
    pool = ModelPool("other@beta", notify_on=("blocked",))
    pool.beta.run(ask.AttachRequested(pool.beta.call(), agent("script", "beta", takes="pull", role="scripts")))
    pool.wait(2)
    pool.alpha.send("role:scripts", any=True)
    pool.other.wait(NOTICED_S + STALL_CHECK_S)
    assert (len(pool.alpha.notified), warnings(pool)) == (1, [("disconnected", True)])


@pytest.mark.parametrize("has_other_member", [False, True])
def test_exited_member_is_named_while_its_pool_has_queued_tasks(has_other_member):
    pool = with_a_queued_task()
    if has_other_member:
        pool.join("other@beta").take()
        pool.wait(3)
        pool.send()
    kill(pool.only)
    pool.only.wait(900)
    stalls = pool.alpha.gateway.components.stalls.lasting(pool.world.clock.now)
    assert ([stall.exited for stall in stalls], len(pool.alpha.notified)) == (["only@beta"], 1)


def test_connected_client_that_never_answers_its_pool_task_is_reported():
    pool = ModelPool("other@beta", notify_on=("blocked",))
    pool.beta.run(ask.AttachRequested(pool.beta.call(), agent("script", "beta", takes="pull", role="scripts")))
    pool.wait(2)
    pool.alpha.send("role:scripts", any=True)
    pool.wait(2)
    pool.beta.drain("script")
    pool.other.wait(1_700)
    assert warnings(pool) == []
    pool.other.wait(100 + NOTICED_S)
    assert (len(pool.alpha.notified), warnings(pool)) == (1, [("no-result", True)])
