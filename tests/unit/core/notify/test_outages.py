"""The operator hears of an outage once, and again if it comes to need a person."""

import pytest

from fleettrio.core.model.outage import CREDIT, LOGIN, OVERLOADED, USAGE_LIMIT
from fleettrio.core.notify.outages import AVAILABLE, UNAVAILABLE
from fleettrio.core.tasks.availability import FIRST_WAIT_S, MAX_TRIES, MAX_WAIT_S, RESET_MARGIN_S
from tests.support.core.builders import pair
from tests.support.core.models import Model


@pytest.fixture
def worker():
    """A model on beta that is working on a task from alpha."""
    world, alpha, beta = pair(notify_on=("blocked",))
    worker = Model(world, beta, "worker")
    worker.alpha, worker.task = alpha, alpha.send("worker@beta")
    worker.take()
    return worker


def restart(host, world):
    host.start()
    host.open()
    world.settle()


def retry(worker, after_s):
    worker.world.clock.advance(after_s - 1)
    worker.wait(1)
    worker.take(worker.queued()[-1])


@pytest.mark.parametrize("restarts", [False, True])
def test_tries_are_not_reported_until_they_are_used_up(worker, restarts):
    for tries in range(MAX_TRIES):
        worker.fail(OVERLOADED)
        retry(worker, min(FIRST_WAIT_S * 4**tries, MAX_WAIT_S))
        if restarts:
            restart(worker.host, worker.world)
        assert len(worker.host.notified) == 1
    worker.fail(OVERLOADED)
    assert len(worker.host.notified) == 2
    if restarts:
        restart(worker.host, worker.world)
    retry(worker, MAX_WAIT_S)
    worker.fail(OVERLOADED)
    assert [OVERLOADED in one.text for one in worker.host.notified] == [True, True]
    assert worker.alpha.notified == []


def test_every_outage_that_needs_a_person_is_reported_without_the_clients_text(worker):
    worker.fail(LOGIN)
    retry(worker, FIRST_WAIT_S)
    worker.end(b"OK")
    worker.alpha.send("worker@beta")
    worker.take()
    worker.fail(CREDIT)
    first, second = (one.text for one in worker.host.notified)
    assert (LOGIN in first, CREDIT in second, worker.entity.unavailable.text in second) == (True, True, False)


@pytest.mark.parametrize("fields", [None, {}, {"any": True}], ids=["nothing", "message", "pool"])
def test_another_host_is_told_if_its_messages_wait(worker, fields):
    alpha = worker.alpha
    worker.wait(2)
    if fields is not None:
        alpha.send("worker@beta", **fields)
    worker.fail(LOGIN)
    worker.wait(2)
    restart(alpha, worker.world)
    retry(worker, FIRST_WAIT_S)
    worker.fail(LOGIN)
    worker.wait(2)
    assert ["worker@beta" in one.text for one in alpha.notified] == [True] * (fields is not None)


def test_another_host_is_told_if_its_delivered_task_waits(worker):
    worker.start("subagent")
    worker.end(b"Waiting.")
    worker.host.send("worker@beta")
    worker.take()
    worker.fail(LOGIN)
    worker.wait(2)
    assert ["worker@beta" in one.text for one in worker.alpha.notified] == [True]


def test_both_hosts_journal_the_start_and_the_end(worker):
    worker.fail(USAGE_LIMIT, 30)
    worker.wait(2)
    worker.wait(30 + RESET_MARGIN_S)
    worker.wait(2)
    for host, msg_id in ((worker.host, worker.task), (worker.alpha, None)):
        entries = [(one.what, one.reason, one.msg_id) for one in host.journal if one.what in (UNAVAILABLE, AVAILABLE)]
        assert entries == [(UNAVAILABLE, USAGE_LIMIT, msg_id), (AVAILABLE, "", msg_id)]
