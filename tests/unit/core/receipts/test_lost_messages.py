"""Messages that the broker confirmed and then lost: retrying them, and their outcome at expiry."""

import pytest

from fleettrio.config.settings import NotifySection
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import is_awaited
from fleettrio.core.receipts import refused_copies
from fleettrio.daemon.methods.attention.items import unknown_items
from fleettrio.daemon.methods.attention.wording import worded
from fleettrio.daemon.views.reruns import may_rerun
from fleettrio.errors import EXPIRED, FAILED, UNKNOWN
from fleettrio.wire.signing import SKEW_MS
from tests.support.core import spawning
from tests.support.core.builders import pair
from tests.support.core.leads import two_leads
from tests.support.core.messages import failed
from tests.support.core.models import Model
from tests.support.core.pauses import set_paused
from tests.support.core.views import view


def send_and_withhold(alpha, **fields):
    """Send a message that the broker confirms but does not deliver. Return its id and the delivery."""
    msg_id = alpha.send("worker@beta", **fields)
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    return msg_id, alpha.signed(publish)


def reconnect(world):
    for host in world.hosts:
        host.open()
        host.run(ev.HeartbeatDue())
    world.settle()


def retry(alpha, msg_id):
    call = alpha.call()
    alpha.run(ask.RetryRequested(call, alpha.sent(msg_id), b"do it"))
    result = alpha.results.get(call)
    return result.reason if isinstance(result, do.Fail) else "retried"


def test_absent_message_can_be_retried_and_is_delivered_once():
    world, alpha, beta = pair()
    msg_id, original = send_and_withhold(alpha)
    assert retry(alpha, msg_id) == "not-retryable"
    reconnect(world)
    assert (view(alpha, msg_id).state, view(alpha, msg_id).reason) == ("waiting", "absent")
    assert "--retry" in view(alpha, msg_id).sentence

    assert retry(alpha, msg_id) == "retried"
    world.settle()
    assert (view(alpha, msg_id).reason, retry(alpha, msg_id)) == ("", "not-retryable")
    beta.inject(msg_id, "worker")
    beta.receive(original)
    world.settle()
    assert (alpha.sent_state(msg_id), len(beta.injected)) == ("injected", 1)


def test_absent_is_withdrawn_if_the_query_only_overtook_the_message():
    world, alpha, beta = pair()
    msg_id, original = send_and_withhold(alpha)
    reconnect(world)
    beta.receive(original)
    alpha.wait(6)
    world.settle()
    assert (view(alpha, msg_id).reason, retry(alpha, msg_id)) == ("", "not-retryable")


@pytest.mark.parametrize(("is_cancelled", "reason"), [(False, "expired"), (True, "")])
def test_recall_at_expiry_is_reported_as_a_failure_and_a_cancellation_is_not(is_cancelled, reason):
    world, alpha, _ = pair()
    msg_id, _ = send_and_withhold(alpha, expires_in_ms=10_000)
    alpha.cancel(msg_id) if is_cancelled else alpha.wait(45)
    world.settle()
    shown = view(alpha, msg_id)
    assert (shown.state, shown.reason, shown.exit_code) == ("recalled", reason, FAILED if is_cancelled else EXPIRED)
    assert bool(alpha.gateway.unreported_failures(alpha.gid("human"))) is not is_cancelled


def test_absent_broadcast_can_be_retried():
    world, alpha, beta = pair()
    msg_id = alpha.broadcast()
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    reconnect(world)
    alpha.run(ask.BroadcastRetryRequested(alpha.call(), tuple(alpha.outbox.values()), b"hear"))
    world.settle()
    assert beta.state(msg_id, "worker") == "waiting"


def reconnect_to_a_broker_created(world, at):
    for host in world.hosts:
        host.run(ev.SessionOpened(1, at), ev.HeartbeatDue())
    world.settle()
    world.hosts[0].wait(1)
    world.settle()


def test_message_from_before_a_rebuild_fails_is_reported_and_can_be_retried():
    world, alpha, beta = pair()
    msg_id, _ = send_and_withhold(alpha)
    sent_at = alpha.sent(msg_id).at
    alpha.wait(5)
    reconnect_to_a_broker_created(world, sent_at + SKEW_MS + 1)
    assert alpha.sent_state(msg_id) == "failed(broker-rebuilt)"
    assert [row.msg_id for row in alpha.gateway.unreported_failures(alpha.gid("human"))] == [msg_id]

    assert retry(alpha, msg_id) == "retried"
    world.settle()
    beta.inject(msg_id, "worker")
    world.settle()
    assert alpha.sent_state(msg_id) == "injected"


@pytest.mark.parametrize("later_ms", [-1, SKEW_MS, 10 * SKEW_MS], ids=["before", "within-skew", "in-the-future"])
def test_message_that_the_rebuilt_broker_may_have_stays_open(later_ms):
    world, alpha, _ = pair()
    msg_id, _ = send_and_withhold(alpha)
    reconnect_to_a_broker_created(world, alpha.sent(msg_id).at + later_ms)
    assert (view(alpha, msg_id).state, view(alpha, msg_id).reason) == ("waiting", "absent")


def test_message_that_arrived_before_a_rebuild_stays_open():
    world, alpha, beta = pair()
    msg_id, original = send_and_withhold(alpha)
    beta.receive(original)
    alpha.wait(5)
    reconnect_to_a_broker_created(world, alpha.sent(msg_id).at + SKEW_MS + 1)
    assert (view(alpha, msg_id).state, view(alpha, msg_id).reason) == ("waiting", "")


def report(alpha, msg_id, reason):
    row = alpha.sent(msg_id)
    alpha.receive(failed(alpha, alpha, *row.key, row.leaf, reason))


def listed(host):
    return [worded(item, host.name, host.name).text for item in unknown_items(host.gateway)]


def test_the_sender_is_told_if_a_task_expires_at_the_broker_while_its_host_is_offline():
    world, alpha, _ = pair(reporters=("alpha",))
    boss = Model(world, alpha, "boss")
    msg_id, _ = send_and_withhold(alpha, sender="boss", expires_in_ms=10_000)
    alpha.wait(70)
    assert boss.queued() == []
    report(alpha, msg_id, "expired")
    shown = view(alpha, msg_id)
    assert (shown.state, shown.reason, shown.exit_code) == ("unknown", "expired", UNKNOWN)
    assert not may_rerun(alpha.sent(msg_id))
    assert not any(is_awaited(alpha.sent(msg_id), until) for until in ("delivered", "answer"))
    assert listed(alpha) == ["a message may not have reached worker@beta (unknown: expired)"]
    [notice] = boss.queued()
    assert (notice.re, b"probably not delivered" in alpha.bodies[notice.key]) == (msg_id, True)

    alpha.pop_publishes()
    reconnect(world)
    assert (view(alpha, msg_id).exit_code, listed(alpha), boss.queued()) == (EXPIRED, [], [notice])


def test_the_operator_is_notified_once_of_an_expired_message_that_wants_no_reply():
    _, alpha, _ = pair(reporters=("alpha",), notify_on=NotifySection().on)
    msg_id, _ = send_and_withhold(alpha, wants_reply=False, expires_in_ms=10_000)
    alpha.wait(70)
    for _ in range(2):
        report(alpha, msg_id, "expired")
    assert len([alert for alert in alpha.notified if alert.what == "failed"]) == 1


def test_a_lost_message_stays_unknown_until_it_expires_if_its_host_does_not_block_it(monkeypatch):
    monkeypatch.setattr(refused_copies, "MAX_COPIES", 0)
    world, alpha, _ = pair(reporters=("alpha",))
    msg_id, _ = send_and_withhold(alpha, expires_in_ms=10_000)
    report(alpha, msg_id, "overflow")
    alpha.wait(1)
    world.settle()
    assert (alpha.sent_state(msg_id), "--retry" in view(alpha, msg_id).sentence) == ("unknown(overflow)", True)
    alpha.wait(45)
    world.settle()
    assert view(alpha, msg_id).exit_code == EXPIRED


@pytest.mark.parametrize("kind", ["spawn", "stop", "pause"])
def test_a_lost_control_request_is_unknown_and_listed(kind):
    world, alpha, beta = spawning.hosts("spawn:coder", "stop", "pause")
    requests = {
        "spawn": lambda: spawning.spawn(alpha),
        "stop": lambda: spawning.stop(alpha, beta.gid("worker")),
        "pause": lambda: set_paused(alpha, "all", "beta"),
    }
    requests[kind]()
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    alpha.wait((publish.envelope.expires_at - alpha.clock.wall) / 1000 + 31)
    reconnect(world)
    shown = view(alpha, publish.envelope.msg_id)
    assert (shown.state, shown.reason, shown.exit_code) == ("unknown", "no-receipt", UNKNOWN)
    assert listed(alpha) == [f"a request to {kind} may not have reached beta (unknown: no-receipt)"]


def test_a_lost_message_to_another_fleet_is_unknown_and_listed():
    alpha, _, _ = two_leads()
    msg_id = alpha.coord("lead-b", expires_in_ms=60_000)
    alpha.publish_to_coordinator(alpha.pop_coordinator_publishes()[0])
    alpha.wait(91)
    assert (alpha.sent_state(msg_id), view(alpha, msg_id).exit_code) == ("unknown(no-receipt)", UNKNOWN)
    assert listed(alpha) == ["a message may not have reached lead.lead-b (unknown: no-receipt)"]
