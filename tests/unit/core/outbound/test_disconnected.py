"""A pull client that stays disconnected holds up no task in silence, and one that may be working keeps its task."""

import pytest

from fleettrio.core.agents.connections import GRACE_S, RESTART_GRACE_S
from fleettrio.core.model import requests as ask
from fleettrio.core.outbound.resting import WORK_S
from fleettrio.daemon.views.awaited import Awaited
from fleettrio.daemon.views.members import pool_state
from tests.support.core.builders import agent
from tests.support.core.models import Model
from tests.support.core.pools import ModelPool, crash, run

hosts = pytest.mark.parametrize("host", ["alpha", "beta"])


class Scene(ModelPool):
    """A pool whose pull client `script` is on `host`."""

    def __init__(self, host):
        super().__init__()
        self.host = getattr(self, host)

    def wait(self, seconds, step=10):
        for _ in range(0, int(seconds), step):
            Model.wait(self, step)

    def hang_up(self):
        self.host.run(ask.CallEnded(None, "script", gone=True, hung_up=True))

    def wait_reason(self, task):
        return Awaited(self.alpha.gateway, self.world.clock.now).status(self.alpha.sent(task))[0]


def fetched(host, attempts=2, *, acknowledges=False):
    pool = Scene(host)
    script = agent("script", host, takes="pull", transport="pull", role="pool")
    pool.host.run(ask.AttachRequested(pool.host.call(), script))
    pool.wait(10)
    task = pool.send(attempts=attempts)
    offer = pool.host.pull("script", "script")
    if acknowledges:
        pool.host.confirm(offer.cursor, "script")
    pool.join("other@beta")
    return pool, task


@hosts
def test_unacknowledged_task_moves_after_the_grace_period(host):
    pool, task = fetched(host)
    pool.hang_up()
    pool.wait(GRACE_S - 10)
    assert pool.other.queued() == []
    pool.wait(40)
    run(pool.other)
    assert (pool.results(), pool.attempts(task)) == ([b"done"], [(f"script@{host}", "session-ended")])
    assert pool.host.pull("script", "again").keys == ()


@hosts
@pytest.mark.parametrize(("attempts", "acknowledges"), [(1, False), (1, True), (2, True)])
def test_other_tasks_stay_and_say_why(host, attempts, acknowledges):
    pool, task = fetched(host, attempts, acknowledges=acknowledges)
    assert pool.wait_reason(task) == ""
    pool.hang_up()
    pool.wait(GRACE_S + 40)
    assert (pool.other.queued(), pool.wait_reason(task)) == ([], "disconnected")
    pool.host.pull("script", "again")
    pool.wait(10)
    assert pool.wait_reason(task) == ""


def test_connected_client_keeps_its_task_beyond_the_lease():
    pool, task = fetched("alpha")
    pool.wait(200)
    assert (pool.other.queued(), pool.wait_reason(task)) == ([], "")


def test_client_that_returns_before_the_withdrawal_arrives_keeps_its_task():
    pool, task = fetched("beta")
    pool.hang_up()
    pool.wait(GRACE_S + 1, step=1)
    pool.alpha.wait(3)
    assert "STEER" in [publish.envelope.kind for publish in pool.alpha.out]
    assert pool.beta.pull("script", "again").keys
    pool.wait(20)
    assert (pool.beta.state(task, "script"), pool.other.queued()) == ("offered", [])


def test_client_that_a_restart_cut_off_has_longer():
    pool, task = fetched("beta")
    pool.restart(pool.beta)
    pool.wait(RESTART_GRACE_S - 30)
    assert pool.other.queued() == []
    pool.wait(60)
    assert pool.holder(task) == "other"


@pytest.mark.parametrize("returns", [False, True])
def test_client_that_hung_up_before_a_restart_has_no_longer(returns):
    pool, task = fetched("beta")
    pool.hang_up()
    if returns:
        pool.beta.pull("script", "again")
    pool.restart(pool.beta)
    pool.wait(GRACE_S + 40)
    assert [row.msg_id for row in pool.other.queued()] == [task] * (not returns)


@hosts
@pytest.mark.parametrize("hangs_up", [False, True])
def test_removing_a_client_releases_the_task_that_it_has_given_up(host, hangs_up):
    pool, task = fetched(host)
    if hangs_up:
        pool.hang_up()
    pool.host.run(ask.DetachRequested(pool.host.call(), pool.host.gid("script"), forget=True))
    pool.wait(10)
    assert [row.msg_id for row in pool.other.queued()] == [task] * hangs_up


@hosts
@pytest.mark.parametrize("acknowledges", [False, True])
def test_failed_task_waits_only_while_the_client_may_be_working(host, acknowledges):
    pool, _ = fetched(host, 1, acknowledges=acknowledges)
    pool.hang_up()
    task = pool.send(attempts=2)
    crash(pool.other)
    pool.wait(WORK_S - 60 if acknowledges else GRACE_S - 10)
    assert pool.outcome(task) == "pending"
    if not acknowledges:
        assert pool_state(pool.alpha.sent(task), pool.alpha.gateway, pool.world.clock.wall).able == 1
    pool.wait(90)
    assert (pool.holder(task), pool.outcome(task)) == ("other", "ended(error)")


@hosts
def test_task_that_the_last_member_deserts_ends(host):
    pool, first = fetched(host, acknowledges=True)
    task = pool.send(attempts=2)
    pool.host.reply(first, "script")
    crash(pool.other)
    pool.wait(10)
    assert pool.host.pull("script", "script").keys == ((task, pool.host.gid("script")),)
    pool.hang_up()
    pool.wait(GRACE_S + 40)
    assert (pool.outcome(task), pool.alpha.sent(task).answer) == ("unconfirmed(session-ended)", "ended")
