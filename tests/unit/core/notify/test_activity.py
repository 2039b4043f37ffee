"""An agent whose task shows no activity is reported once, on its own host and on the sender's."""

import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.work_kinds import COMMAND
from fleettrio.core.notify.activity import ActivityCheckDue, ActivitySampled
from fleettrio.daemon.views.awaited import Awaited
from tests.support.core.builders import agent
from tests.support.core.pools import ModelPool

NOWHERE, ON_BOTH = [0, 0], [1, 1]


@pytest.fixture
def pool():
    return ModelPool("only@beta", notify_on=("blocked",))


def wait(pool, minutes):
    for _ in range(minutes):
        pool.only.wait(60)
        for host in pool.world.hosts:
            host.run(ActivityCheckDue())


def act(member):
    now = member.host.clock.now.wall
    member.run(ActivitySampled(member.gid, now, now))
    return now


def listed(pool):
    return [len(host.gateway.activity.inactive(host.clock.now)) for host in pool.world.hosts]


def notified(pool):
    return [len(host.notified) for host in pool.world.hosts]


@pytest.mark.parametrize("is_direct", [False, True])
def test_hung_task_is_reported_once_across_restarts_and_stays_open(pool, is_direct):
    task = pool.alpha.send("only@beta") if is_direct else pool.send(attempts=3)
    pool.only.take()
    wait(pool, 5)
    active_at = act(pool.only)
    wait(pool, 20)
    pool.restart(pool.beta)
    wait(pool, 9)
    assert listed(pool) == notified(pool) == NOWHERE
    wait(pool, 2)
    assert listed(pool) == notified(pool) == ON_BOTH
    assert pool.beta.gateway.activity.active_at(pool.only.gid) == active_at
    assert Awaited(pool.alpha.gateway, pool.alpha.clock.now).status(pool.alpha.sent(task))[0] == "inactive"
    for host in pool.world.hosts:
        pool.restart(host)
        wait(pool, 2)
        assert listed(pool) == notified(pool) == ON_BOTH
    pool.only.end(b"done")
    assert listed(pool) == NOWHERE


def test_new_activity_ends_the_report_but_an_old_sign_does_not(pool):
    pool.send()
    pool.only.take()
    mark = act(pool.only)
    wait(pool, 31)
    pool.only.run(ActivitySampled(pool.only.gid, pool.beta.clock.now.wall, mark))
    assert listed(pool) == ON_BOTH
    act(pool.only)
    wait(pool, 2)
    assert listed(pool) == NOWHERE


def test_host_that_does_not_wait_for_the_agent_is_not_told(pool):
    pool.beta.send("only")
    pool.only.take()
    wait(pool, 32)
    assert listed(pool) == notified(pool) == [0, 1]


@pytest.mark.parametrize(("turn_minutes", "expected"), [(0, ON_BOTH), (3, NOWHERE)])
def test_response_to_a_reminder_counts_only_if_the_model_goes_back_to_work(pool, turn_minutes, expected):
    pool.send()
    pool.only.take()
    pool.only.start("tests", COMMAND)
    pool.only.end(b"started")
    for _ in range(33):
        wait(pool, 1)
        if pool.only.queued():
            pool.only.take()
            wait(pool, turn_minutes)
            act(pool.only)
            pool.only.end(b"still running")
    assert listed(pool) == expected


def test_time_at_a_dialog_does_not_count(pool):
    pool.send()
    pool.only.take()
    pool.only.run(ev.AgentSeen(pool.only.gid, "blocked", True))
    wait(pool, 31)
    pool.only.run(ev.AgentSeen(pool.only.gid, "working", True))
    wait(pool, 2)
    assert listed(pool) == NOWHERE


def test_only_the_end_of_a_chain_of_tasks_is_reported(pool):
    pool.send()
    pool.only.take()
    helper = pool.join("helper@beta")
    pool.only.send("helper")
    pool.only.end(b"asked")
    helper.take()
    wait(pool, 31)
    assert [*pool.beta.gateway.activity.inactive(pool.beta.clock.now)] == [helper.gid]


def test_worker_that_keeps_a_task_is_reported(pool):
    beta = pool.beta
    gid = beta.gid("script")
    beta.run(ask.AttachRequested(beta.call(), agent("script", "beta", takes="pull")))
    pool.wait(2)
    pool.alpha.send("script@beta")
    pool.wait(2)
    beta.run(ask.WorkReported(beta.call(), "s", gid, 1, (), ()), ask.PullRequested(beta.call(), "s", gid, 1, False))
    wait(pool, 32)
    assert listed(pool) == notified(pool) == ON_BOTH
