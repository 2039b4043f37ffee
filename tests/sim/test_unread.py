"""The operator's inbox keeps messages until they are read."""

import pytest

from fleettrio.core.model.events import HeartbeatDue
from fleettrio.core.model.settings import InboxLimits
from fleettrio.wire.envelope import Kind
from tests.support.core.files import FileWorld, content_of

DAY_S = 86_400


@pytest.fixture
def world(tmp_path):
    return FileWorld(tmp_path)


def pass_days(world, days):
    for _ in range(days):
        world.clock.advance(DAY_S)
        for host in world.hosts:
            host.run(HeartbeatDue())
        world.settle()
        world.pass_time(2)


def answered(world, worker_host, files=()):
    task = world.hosts[0].send(f"lead@{worker_host.name}")
    world.settle()
    worker_host.drain("lead")
    reply = worker_host.reply(task, "lead", **({"files": worker_host.attach(*files)} if files else {}))
    world.settle()
    return reply


@pytest.mark.parametrize("host", [0, 1], ids=["local", "remote"])
def test_unread_answer_outlives_its_lifetime_a_restart_and_a_lease(world, host):
    alpha, worker_host = world.hosts[0], world.hosts[host]
    reply = answered(world, worker_host, [b"report"])
    pass_days(world, 20)
    assert (world.count(Kind.RECALL), worker_host.sent_state(reply)) == (0, "held")
    alpha.start()
    alpha.open()
    pass_days(world, 40)
    assert (worker_host.name, content_of(b"report")) in alpha.gateway.files_in_use()
    assert alpha.pull("human").keys
    pass_days(world, 1)
    assert alpha.drain("human") == [reply]


def test_recall_of_an_earlier_release_at_expiry_leaves_the_answer(world):
    alpha, beta, _ = world.hosts
    reply = answered(world, beta)
    pass_days(world, 15)
    beta.cancel(reply)
    world.settle()
    assert (world.count(Kind.RECALL), beta.sent_state(reply)) == (1, "held")
    assert alpha.drain("human") == [reply]
    world.pass_time(2)
    assert beta.sent_state(reply) == "drained"


def test_short_lifetimes_cancellations_and_other_inboxes_are_as_before(world):
    alpha, beta, _ = world.hosts
    kept, cancelled = (beta.send("human@alpha", sender="lead") for _ in range(2))
    short = beta.send("human@alpha", sender="lead", expires_in_ms=3_600_000)
    for_script = beta.send("lead@alpha", sender="lead")
    world.settle()
    beta.cancel(cancelled)
    pass_days(world, 15)
    assert [*map(beta.sent_state, (kept, cancelled, short, for_script))] == ["held", "recalled", "expired", "expired"]
    assert alpha.drain("human") == [kept]


def test_gateways_warning_is_kept(world):
    alpha = world.hosts[0]
    task = alpha.send("lead@beta", remind_ms=60_000)
    pass_days(world, 1)
    alpha.cancel(task)
    (reminder,) = alpha.gateway.ledger.queue(alpha.gid("human"))
    pass_days(world, 15)
    assert reminder.msg_id in alpha.drain("human")


def test_answer_whose_files_never_arrive_fails_and_holds_nothing_back(world):
    alpha, beta, _ = world.hosts
    world.lose_kind(Kind.CHUNK)
    stuck = answered(world, beta, [b"lost"])
    behind = answered(world, beta)
    pass_days(world, 15)
    assert (alpha.row(stuck, "human").state, alpha.row(stuck, "human").reason) == ("failed", "file-missing")
    assert behind in alpha.drain("human")


def test_full_inbox_refuses_more_and_drops_nothing(tmp_path):
    world = FileWorld(tmp_path, limits=InboxLimits(2))
    alpha = world.hosts[0]
    kept = [alpha.send("human@alpha", sender="lead") for _ in range(2)]
    pass_days(world, 15)
    refused = alpha.sent(alpha.send("human@alpha", sender="lead"))
    assert (refused.state, refused.reason, alpha.drain("human")) == ("failed", "inbox-full", kept)
