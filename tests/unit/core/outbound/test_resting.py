"""A member that fails task after task rests, but only while another member works."""

import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.outbound.resting import FIRST_REST_MS, MAX_FAILURES
from tests.support.core.builders import TRACE
from tests.support.core.pools import ModelPool, crash, kill, run


def batch(count=12, host="beta"):
    """Return a pool in which `good` is working on a task, and `broken` has failed all that it was given."""
    pool = ModelPool("good@beta", f"broken@{host}")
    tasks = [pool.send() for _ in range(count)]
    pool.good.take()
    fail_all(pool.broken)
    return pool, tasks


def fail_all(member):
    count = 0
    while member.queued():
        crash(member)
        count += 1
        assert count < 20
    return count


def resting(pool):
    return pool.alpha.gateway.pools.members.resting(pool.broken.gid, pool.world.clock.now)


@pytest.mark.parametrize("host", ["alpha", "beta"])
def test_batch_loses_three_tasks_to_a_broken_member(host):
    pool, tasks = batch(host=host)
    pool.good.end(b"done")
    while pool.good.queued():
        pool.good.take()
        pool.wait(30, step=15)
        assert not fail_all(pool.broken)
        pool.good.end(b"done")
    assert [pool.outcome(task) for task in tasks].count("answered") == len(tasks) - MAX_FAILURES
    assert (resting(pool).failures, resting(pool).reason) == (MAX_FAILURES, "error")


def test_failed_trial_lengthens_the_rest_and_an_answer_ends_it():
    pool, _ = batch()
    pool.world.clock.shift_wall(FIRST_REST_MS / 1_000)
    pool.wait(3)
    assert fail_all(pool.broken) == 1
    assert resting(pool).until - pool.world.clock.wall == 4 * FIRST_REST_MS
    pool.world.clock.shift_wall(4 * FIRST_REST_MS / 1_000)
    pool.wait(3)
    run(pool.broken)
    assert fail_all(pool.broken) == MAX_FAILURES


@pytest.mark.parametrize("attempts", [1, 3])
def test_batch_whose_tasks_all_fail_ends_without_a_rest(attempts):
    pool = ModelPool("first@alpha", "second@beta")
    tasks = [pool.send(attempts=attempts) for _ in range(8)]
    while fail_all(pool.first) + fail_all(pool.second):
        pass
    assert {pool.outcome(task) for task in tasks} == {"ended(error)"}


def test_rest_ends_when_no_other_member_can_work():
    pool, _ = batch()
    kill(pool.good)
    pool.wait(3)
    assert resting(pool) is None
    assert pool.broken.queued()


def test_rest_lasts_while_the_other_member_is_at_a_limit():
    pool, _ = batch()
    pool.good.end(b"done")
    pool.good.take()
    pool.good.fail("usage-limit", 3_600)
    pool.wait(30, step=5)
    assert not pool.broken.queued()


def test_rest_survives_a_restart():
    pool, _ = batch(host="alpha")
    pool.restart(pool.alpha)
    assert not pool.broken.queued()


@pytest.mark.parametrize("host", ["alpha", "beta"])
def test_resume_ends_the_rest(host):
    pool, _ = batch(host=host)
    alpha, broken = pool.alpha, pool.broken
    fields = {"target": broken.gid, "on": False, "msg_id": alpha.new_id(), "trace_id": TRACE}
    alpha.run(ask.PauseRequested(call=alpha.call(), sender=alpha.gid("human"), host=broken.host.name, **fields))
    pool.wait(2)
    assert fail_all(broken) == MAX_FAILURES


@pytest.mark.parametrize("failure", [kill, lambda member: member.fail("login")], ids=["killed", "login"])
def test_member_whose_announcement_lags_costs_one_task(failure):
    pool = ModelPool("good@beta", "broken@beta")
    tasks = [pool.send() for _ in range(4)]
    pool.good.take()
    pool.broken.take()
    failure(pool.broken)
    pool.wait(5)
    assert list(map(pool.holder, tasks)) == ["good", "broken", "queued", "queued"]


def test_outages_do_not_count():
    pool = ModelPool("good@beta", "broken@alpha")
    for _ in range(6):
        pool.send()
    pool.good.take()
    for _ in range(MAX_FAILURES):
        pool.broken.take()
        pool.broken.fail("login")
        pool.broken.run(ev.ModelResponded(pool.broken.gid))
    assert pool.broken.queued()
