"""Pools pass over a member with pending work, unless it waits only for replies and the task is for another task."""

import pytest

from fleettrio.core.fleet.presence import entry_of
from fleettrio.core.model import events as ev
from fleettrio.core.model.outcome import Outcome, outcome_of
from fleettrio.core.model.requests import AttachRequested
from fleettrio.core.model.work_kinds import SUBAGENT
from fleettrio.core.outbound.pool_members import HOLD_S
from tests.support.core.builders import agent, pair
from tests.support.core.models import Model


class Pool:
    """alpha's operator sends to the members, which are on `host`."""

    def __init__(self, host, *names):
        self.world, self.alpha, self.beta = pair()
        self.host = getattr(self, host)
        self.members = [Model(self.world, self.host, name, role="pool") for name in names]

    def send(self, count=1):
        tasks = [self.alpha.send("role:pool", any=True) for _ in range(count)]
        self.world.settle()
        return tasks

    def outlast_hold(self):
        self.members[0].wait(2)  # for the announcements
        self.members[0].wait(2 * HOLD_S)


@pytest.fixture(params=["alpha", "beta"], ids=["local", "remote"])
def host(request):
    return request.param


def ids(rows):
    return [row.msg_id for row in rows]


def test_an_agent_with_pending_work_is_announced_as_working_and_still_gets_messages():
    pool = Pool("beta", "one")
    (one,), _ = pool.members, pool.send()
    one.take()
    one.start("a")
    one.end(b"Started.")
    one.wait(2)
    assert pool.alpha.gateway.roster.remote_entities[one.gid].status == "working"
    assert pool.beta.gateway.roster.entities[one.gid].status == "idle"
    one.notified("a")
    one.end(b"42")
    one.wait(2)
    assert pool.alpha.gateway.roster.remote_entities[one.gid].status == "idle"


def test_attaching_again_keeps_the_pending_work():
    pool = Pool("beta", "one")
    (one,), _ = pool.members, pool.send()
    one.take()
    one.start("a")
    one.end(b"Started.")
    one.run(AttachRequested(pool.beta.call(), agent("one", "beta", harness="claude")))
    assert entry_of(pool.beta.gateway.roster.entities[one.gid]).status == "working"


@pytest.mark.parametrize("restarts", [False, True])
def test_a_member_runs_the_subagents_of_one_task_at_a_time(host, restarts):
    pool = Pool(host, "one")
    (one,), tasks = pool.members, pool.send(3)
    for task in tasks:
        assert one.take().msg_id == task
        pool.outlast_hold()
        reported = ev.WorkStarted(one.gid, task, SUBAGENT, one.turn)  # only with the end of the turn
        one.run(reported, ev.TurnEnded(one.gid, b"Started.", "done", (), one.turn), ev.AgentSeen(one.gid, "idle", True))
        for each in pool.world.hosts if restarts else ():
            each.start()
            each.open()
        pool.outlast_hold()
        assert one.queued() == []
        one.notified(task)
        one.end(b"42")
        one.wait(2)
    assert {outcome_of(pool.alpha.sent(task)) for task in tasks} == {Outcome.ANSWERED}


def test_a_pool_whose_members_all_ask_it_finishes(host):
    pool = Pool(host, "one", "two")
    tasks = pool.send(3)
    for member in pool.members:
        member.take()
    pool.members[0].wait(2)
    requests = [member.send("role:pool", any=True) for member in pool.members]
    for member in pool.members:
        member.end(b"Asked.")
    pool.members[0].wait(2)
    assert [ids(member.queued()) for member in pool.members] == [[request] for request in reversed(requests)]
    for member in pool.members:
        member.take()
    for member in pool.members:
        member.end(b"My opinion.")
    for member, request in zip(pool.members, requests, strict=True):
        assert [row.re for row in member.queued()] == [request]
        member.take()
        member.end(b"42")
    assert [outcome_of(pool.alpha.sent(task)) for task in tasks] == [Outcome.ANSWERED] * 2 + [Outcome.PENDING]


@pytest.mark.parametrize("state", ["waits for a reply", "has a subagent too", "is in a turn"])
def test_only_a_task_for_a_task_goes_to_a_member_that_waits_and_only_if_it_is_idle(host, state):
    pool = Pool(host, "one")
    (one,), _ = pool.members, pool.send()
    boss, _ = Model(pool.world, pool.alpha, "boss"), Model(pool.world, pool.beta, "helper")
    one.take()
    one.send("helper@beta")
    if state == "has a subagent too":
        one.start("a")
    if state != "is in a turn":
        one.end(b"Asked.")
    one.wait(2)
    boss.send("role:pool", any=True)
    pool.alpha.send("boss")
    boss.take()
    nested = boss.send("role:pool", any=True)
    pool.outlast_hold()
    assert ids(one.queued()) == ([nested] if state == "waits for a reply" else [])


def test_a_member_that_waits_for_nothing_is_preferred(host):
    pool = Pool(host, "one", "two")
    (one, two), _ = pool.members, pool.send(2)
    boss, _ = Model(pool.world, pool.alpha, "boss"), Model(pool.world, pool.beta, "helper")
    one.take()
    two.take()
    one.send("helper@beta")
    one.end(b"Asked.")
    pool.outlast_hold()
    two.end(b"42")
    two.wait(2)
    pool.alpha.send("boss")
    boss.take()
    nested = boss.send("role:pool", any=True)
    assert (ids(one.queued()), ids(two.queued())) == ([], [nested])
