"""A host that is online with a release below the floor gets no new work. Everything else passes."""

import pytest

from fleettrio._util.versions import FLOOR
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model.requests import ScheduleRequested, SendRequested
from fleettrio.daemon.views.members import pool_state
from fleettrio.wire.kinds import Kind
from tests.support.core import spawning
from tests.support.core.asks import send_question
from tests.support.core.builders import TRACE, World, pair
from tests.support.core.pools import ModelPool

OLD = "0.6.0"


def announce(world, host, version):
    host.gateway.components.presence._version = version
    host.run(ev.HeartbeatDue())
    world.settle()


def schedule(host):
    send = SendRequested(
        call=host.call(),
        sender=host.gid("human"),
        to=("worker@beta",),
        body=b"x",
        msg_ids=(host.new_id(),),
        trace_id=TRACE,
    )
    host.last = host.run(ScheduleRequested(send.call, send, 1_000))
    return send.msg_ids[0]


def failures(host):
    return [(action.reason, action.hint) for action in host.last if isinstance(action, do.Fail)]


NEW_WORK = {
    "send": lambda host: host.send("worker@beta"),
    "pool task": lambda host: host.send("worker@beta", any=True),
    "scheduled send": schedule,
    "question": lambda host: send_question(host, "worker@beta", sender="lead"),
    "spawn": spawning.spawn,
}


@pytest.mark.parametrize("request_work", NEW_WORK.values(), ids=NEW_WORK)
@pytest.mark.parametrize("version", [OLD, f"{FLOOR}.0", "unknown"])
def test_new_work_is_refused_only_below_the_floor(request_work, version):
    world, alpha, beta = spawning.hosts()
    announce(world, beta, version)
    request_work(alpha)
    assert failures(alpha) == ([("host-outdated", "update fleettrio on beta")] if version == OLD else [])
    assert version != OLD or (alpha.out, alpha.outbox) == ([], {})


def test_offline_host_may_have_been_updated_and_is_sent_the_message():
    world, alpha, beta = pair()
    announce(world, beta, OLD)
    world.clock.advance(60)
    alpha.send("worker@beta")
    assert (failures(alpha), alpha.out[-1].envelope.kind) == ([], Kind.SEND)


@pytest.mark.parametrize("restarts", [False, True])
def test_version_from_before_a_restart_or_a_lost_connection_is_not_trusted(restarts):
    world, alpha, beta = pair()
    announce(world, beta, OLD)
    if restarts:
        alpha.start()
    else:
        alpha.gateway.roster.session_closed()
    alpha.open()
    alpha.send("worker@beta")
    assert (failures(alpha), alpha.out[-1].envelope.kind) == ([], Kind.SEND)


def test_its_own_messages_and_the_replies_to_them_pass():
    world, alpha, beta = pair()
    announce(world, beta, OLD)
    task = beta.send("lead@alpha")
    world.settle()
    alpha.reply(task, "lead")
    world.settle()
    assert beta.sent(task).answered_by


def test_stop_passes():
    world, alpha, beta = spawning.hosts()
    announce(world, beta, OLD)
    spawning.stop(alpha, beta.gid("worker"))
    assert (failures(alpha), alpha.out[-1].envelope.kind) == ([], Kind.STOP)


def test_queued_and_scheduled_messages_pass():
    world, alpha, beta = pair()
    alpha.start()
    waiting = [alpha.send("worker@beta", queue=True), schedule(alpha)]
    announce(world, beta, OLD)
    world.open()
    world.clock.advance(2)
    alpha.expire()
    world.settle()
    assert alpha.gateway.roster.outdated("beta", world.clock.wall)
    assert [beta.state(msg_id, "worker") for msg_id in waiting] == ["waiting"] * 2


def test_broadcast_fails_for_its_members_and_it_cannot_read_that_copy():
    world = World("alpha", "beta", "gamma")
    alpha, beta, gamma = world.hosts
    world.open()
    announce(world, beta, OLD)
    msg_id = alpha.broadcast()
    assert alpha.outbox[msg_id, beta.gid("worker")].reason == "host-outdated"
    assert set(alpha.gateway.encryption.readers(alpha.out[-1])) == {alpha.signer.public_key, gamma.signer.public_key}


def test_pool_skips_its_members_until_it_is_updated():
    pool = ModelPool("old@beta", "new@alpha")
    pool.run_on_beta(OLD)
    tasks = [pool.send(), pool.send()]
    assert list(map(pool.holder, tasks)) == ["new", "queued"]
    assert (
        "beta needs an update"
        in pool_state(pool.alpha.sent(tasks[1]), pool.alpha.gateway, pool.world.clock.wall).causes
    )
    pool.run_on_beta(FLOOR)
    pool.wait(2)
    assert pool.holder(tasks[1]) == "old"
