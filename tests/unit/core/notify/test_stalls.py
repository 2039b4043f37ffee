"""The operator hears once of pool tasks that wait for a person, and `doctor` warns for as long as they do."""

import pytest

from fleettrio.core.files.receiving import WAITING_FOR_FILES
from fleettrio.core.inbound.push import RETRY_MAX_S
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.notify.stalls import STALL_S, StallCheckDue
from fleettrio.core.outbound.pool import STALL_CHECK_S
from fleettrio.daemon.doctor.outages import outage_warnings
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


def unready(why="no program", status="idle", unrecognised=False):
    return lambda row: [ev.AgentNotReady(row.gid, row.msg_id, why, status, False, unrecognised)]


def unwritten(row):
    return [ev.AgentReserved(row.gid, row.msg_id), ev.Injected(row.gid, row.msg_id, "nothing-written", "process", "no")]


def refuse(pool, seconds, events=None):
    """Answer each delivery with `events`, and check for stalls after each. Return the number of deliveries."""
    count = 0
    for _ in range(int(seconds)):
        for host in pool.world.hosts:
            rows = [action.row for action in host.deliveries if isinstance(action, do.Reserve)]
            host.deliveries.clear()
            count += len(rows)
            for event in (event for row in rows for event in (events or unready())(row)):
                host.run(event, StallCheckDue())
        pool.wait(1)
        pool.alpha.run(StallCheckDue())
    return count


@pytest.mark.parametrize("address", ["only@alpha", "only@beta"])
@pytest.mark.parametrize(
    ("events", "reason"), [(unready(), "not-ready"), (unwritten, "not-ready"), (unready(unrecognised=True), "screen")]
)
def test_idle_agent_that_accepts_nothing_is_reported_until_it_does(address, events, reason):
    pool = ModelPool(address, notify_on=("blocked",))
    pool.alpha.send(address)
    refuse(pool, STALL_S - 5, events)
    assert (pool.alpha.notified, warnings(pool)) == ([], [])
    assert refuse(pool, 20, events) <= 20 / RETRY_MAX_S
    assert (len(pool.alpha.notified), warnings(pool)) == (1, [(reason, True)])
    pool.only.take()
    pool.wait(2)
    assert warnings(pool) == []


@pytest.mark.parametrize("size", [1, 3])
def test_pool_whose_members_accept_nothing_is_reported_once_although_its_task_moves(size):
    pool = ModelPool(*("one@beta", "two@alpha", "three@beta")[:size], notify_on=("blocked",))
    task = pool.send()
    for seconds in (STALL_S + 10, 300):
        refuse(pool, seconds)
        assert (len(pool.alpha.notified), warnings(pool)) == (1, [("not-ready", True)])
    pool.alpha.cancel(task)
    assert warnings(pool) == []


@pytest.mark.parametrize("host", ["alpha", "beta"])
def test_held_task_is_reported_after_a_restart(host):
    pool = ModelPool("only@beta", notify_on=("blocked",))
    pool.send()
    refuse(pool, 10)
    pool.restart(getattr(pool, host))
    refuse(pool, NOTICED_S)
    assert (len(pool.alpha.notified), warnings(pool)) == (1, [("not-ready", True)])


@pytest.mark.parametrize("events", [unready(status="working"), unready(WAITING_FOR_FILES)])
def test_task_that_waits_for_a_turn_or_for_files_is_no_stall(events):
    pool = ModelPool("only@beta", notify_on=("blocked",))
    pool.send()
    refuse(pool, STALL_S + 10, events)
    assert (pool.alpha.notified, warnings(pool)) == ([], [])


def test_queue_whose_oldest_task_keeps_leaving_is_no_stall():
    pool = ModelPool("only@alpha", notify_on=("blocked",))
    for task in [pool.alpha.send("only") for _ in range(3)]:
        refuse(pool, STALL_S - 30)
        pool.alpha.cancel(task)
    assert pool.alpha.notified == []


def test_pool_whose_only_member_is_blocked_before_it_accepts_its_task_is_reported():
    pool = ModelPool("only@beta", notify_on=("blocked",))
    pool.send()
    refuse(pool, STALL_S + 10, unready(status="blocked"))
    assert (len(pool.alpha.notified), warnings(pool)) == (1, [("no-member", True)])
