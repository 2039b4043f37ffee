"""Messages that take long to reach the broker, and the control messages that overtake them."""

import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.model.actions import EndSession
from fleettrio.daemon.views.messages import sent_view
from tests.support.core.builders import pair


def send_slowly(host, seconds):
    msg_id = host.send("worker@beta")
    (publish,) = host.pop_publishes()
    host.write_publish(publish)
    for _ in range(seconds):
        host.wait(1)
        host.run(ev.LinkActive(0, data_progress_at=host.clock.mono))
    return msg_id, publish


def test_confirm_deadline_counts_time_without_progress():
    _, alpha, _ = pair()
    msg_id, _ = send_slowly(alpha, 30)
    alpha.wait(3.9)
    assert (alpha.sent(msg_id).state, alpha.gateway.link.state) == ("accepted", "up")
    alpha.wait(0.2)
    assert (alpha.sent(msg_id).state, alpha.gateway.link.state) == ("outcome-unknown", "suspect")
    alpha.run(ev.LinkActive(0, data_progress_at=alpha.clock.mono))
    assert alpha.gateway.link.state == "up"


def test_sender_is_released_after_45_seconds_and_the_confirm_still_counts():
    _, alpha, _ = pair()
    msg_id, publish = send_slowly(alpha, 46)
    view = sent_view(alpha.sent(msg_id), alpha.gateway, alpha.clock.wall)
    assert (view.state, view.reason, view.exit_code) == ("outcome-unknown", "slow-link", 5)
    assert alpha.gateway.link.state == "up"
    alpha.settle_publish(publish)
    assert alpha.sent_state(msg_id) == "confirmed"


@pytest.mark.parametrize("end", [lambda host: host.start(), lambda host: host.run(ev.SessionClosed(1, "reset"))])
def test_message_is_no_longer_being_sent_once_its_session_has_ended(end):
    _, alpha, _ = pair()
    msg_id, _ = send_slowly(alpha, 46)
    end(alpha)
    assert alpha.sent(msg_id).state == "outcome-unknown"
    assert alpha.sent(msg_id).reason != "slow-link"


@pytest.mark.parametrize(("seconds", "ends"), [(30, False), (61, True)])
def test_own_heartbeat_may_be_late_while_a_backlog_is_moving(seconds, ends):
    _, alpha, _ = pair()
    send_slowly(alpha, seconds)
    assert any(isinstance(action, EndSession) for action in alpha.run(ev.HeartbeatDue())) == ends


def test_query_waits_for_the_confirm():
    _, alpha, _ = pair()
    _, publish = send_slowly(alpha, 46)
    reconciler = alpha.gateway.components.reconciler
    assert reconciler.peer_online("beta", alpha.clock.now) == []
    alpha.settle_publish(publish)
    assert [action.envelope.kind for action in reconciler.peer_online("beta", alpha.clock.now)] == ["QUERY"]


def test_recall_that_overtakes_its_message_prevents_delivery():
    world, alpha, beta = pair()
    msg_id, publish = send_slowly(alpha, 5)
    alpha.cancel(msg_id)
    world.settle()
    alpha.settle_publish(publish)
    beta.receive(alpha.signed(publish))
    assert (alpha.sent_state(msg_id), beta.state(msg_id, "worker")) == ("recalled", "recalled")


def test_messages_that_expire_together_share_one_recall():
    _, alpha, _ = pair()
    for _ in range(20):
        alpha.send("worker@beta", expires_in_ms=1000)
    for publish in alpha.pop_publishes():
        alpha.write_publish(publish)
        alpha.settle_publish(publish)
    alpha.wait(35)
    assert [publish.envelope.kind for publish in alpha.out] == ["RECALL"]
