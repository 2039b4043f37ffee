"""Messages that the broker confirmed and then lost: retrying them, and their outcome at expiry."""

import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.errors import EXPIRED, FAILED
from fleettrio.wire.signing import SKEW_MS
from tests.support.core.builders import pair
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


def test_a_replay_after_a_rebuild_is_delivered_once_and_revises_the_failure():
    world, alpha, beta = pair()
    msg_id, message = send_and_withhold(alpha)
    sent_at = alpha.sent(msg_id).at
    alpha.wait(5)
    reconnect_to_a_broker_created(world, sent_at + SKEW_MS + 1)
    assert alpha.sent_state(msg_id) == "failed(broker-rebuilt)"
    beta.receive(message)
    beta.inject(msg_id, "worker")
    beta.receive(message)
    world.settle()
    assert (alpha.sent_state(msg_id), beta.state(msg_id, "worker")) == ("injected", "injected")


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
