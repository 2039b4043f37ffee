"""Messages that were on their way to the broker when a session ended are resent in the next one."""

import pytest
from msgspec.structs import replace

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.wire.envelope import Kind
from tests.support.core.builders import Clock, agent, pair
from tests.support.core.leads import Lead, leads_fleet


def with_lane(alpha, **fields):
    """Send a message, and let the publisher store it and hand it to its lane."""
    alpha.send("worker@beta", **fields)
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    return publish


def withdraw(alpha, publish):
    alpha.run(ev.PublishNotWritten(publish.id, "broker-unreachable", "the session ended"))


def reconnect(alpha):
    """End the session, and return the messages that the next one publishes."""
    alpha.run(ev.SessionClosed(1, "reset"))
    alpha.pop_publishes()
    alpha.open()
    return [publish for publish in alpha.pop_publishes() if publish.sent]


def ids_of(publishes):
    return [publish.envelope.msg_id for publish in publishes]


def test_unconfirmed_and_waiting_messages_are_unknown_and_then_arrive_once_in_order():
    world, alpha, beta = pair()
    burst = arrived, settled, _, waiting = [with_lane(alpha) for _ in range(4)]
    beta.receive(alpha.signed(arrived))
    withdraw(alpha, waiting)
    alpha.settle_publish(settled, "outcome-unknown")
    alpha.run(ev.SessionClosed(1, "reset"))
    assert [alpha.sent_state(msg_id) for msg_id in ids_of(burst)] == ["outcome-unknown(no-confirm)"] * 4
    assert all(alpha.gateway.awaits_next_session(alpha.sent(msg_id)) for msg_id in ids_of(burst))
    refused = alpha.send("worker@beta")
    assert alpha.sent_state(refused) == "failed(broker-unreachable)"

    again = reconnect(alpha)
    assert [(each.envelope, each.body) for each in again] == [(each.envelope, each.body) for each in burst]
    for publish in again:
        world.route(alpha, publish)
    assert [row.msg_id for row in sorted(beta.ledger.values(), key=lambda row: row.seq)] == ids_of(burst)
    assert reconnect(alpha) == []


def test_message_that_was_not_stored_yet_fails_and_is_never_sent():
    _, alpha, _ = pair()
    msg_id = alpha.send("worker@beta")
    withdraw(alpha, *alpha.pop_publishes())
    assert reconnect(alpha) == []
    assert alpha.sent_state(msg_id) == "failed(broker-unreachable)"


def test_message_is_written_twice_at_most_but_waiting_does_not_count():
    _, alpha, _ = pair()
    publish = with_lane(alpha)
    for is_written in (False, True, False):
        if not is_written:
            withdraw(alpha, publish)
        (publish,) = reconnect(alpha)
        alpha.write_publish(publish)
    assert reconnect(alpha) == []
    assert alpha.sent_state(publish.envelope.msg_id) == "outcome-unknown(no-confirm)"


@pytest.mark.parametrize("what", ["expired", "cancelled", "nacked", "confirmed", "revoked"])
def test_message_that_is_no_longer_unknown_or_wanted_is_not_resent(what):
    _, alpha, _ = pair()
    publish = with_lane(alpha, expires_in_ms=60_000)
    alpha.run(ev.SessionClosed(1, "reset"))
    if what == "expired":
        alpha.wait(60)
    elif what == "cancelled":
        alpha.cancel(publish.envelope.msg_id)
    elif what == "revoked":
        alpha.trust(replace(alpha.fleet, rev=alpha.fleet.rev + 1, revoked=frozenset({("beta", 1)})))
    else:
        alpha.settle_publish(publish, what)
    assert reconnect(alpha) == []


def test_waiting_message_fails_if_the_daemon_is_stopping():
    _, alpha, _ = pair()
    publish = with_lane(alpha)
    alpha.run(ev.Leaving())
    withdraw(alpha, publish)
    assert alpha.sent_state(publish.envelope.msg_id) == "failed(broker-unreachable)"


def test_waiting_message_of_the_backlog_is_queued_again():
    _, alpha, _ = pair()
    queued = with_lane(alpha, queue=True)
    withdraw(alpha, queued)
    assert alpha.sent_state(queued.envelope.msg_id) == "queued(broker-unreachable)"
    assert ids_of(reconnect(alpha)) == ids_of([queued])


def test_queued_message_and_retried_message_are_each_resent_once():
    _, alpha, _ = pair()
    queued, plain = with_lane(alpha, queue=True), with_lane(alpha)
    alpha.wait(5)
    alpha.run(ev.LinkActive(alpha.clock.now.mono, None))
    (retry,) = alpha.run(ask.RetryRequested(alpha.call(), alpha.sent(plain.envelope.msg_id), b"do it"))
    alpha.write_publish(retry)
    assert sorted(ids_of(reconnect(alpha))) == ids_of([queued, plain])


def test_resend_that_finds_no_queue_yet_is_repeated_later():
    world, alpha, beta = pair()
    msg_id = with_lane(alpha).envelope.msg_id
    (again,) = reconnect(alpha)
    alpha.write_publish(again)
    alpha.settle_publish(again, "unroutable")
    assert alpha.sent_state(msg_id) == "outcome-unknown(other-copy)"
    alpha.sent_texts[msg_id] = b"do it"
    alpha.wait(10)
    world.settle()
    assert beta.state(msg_id, "worker") == "waiting"


def test_broadcast_is_resent_to_the_same_members():
    world, alpha, beta = pair()
    msg_id = alpha.broadcast()
    (first,) = [publish for publish in alpha.pop_publishes() if publish.sent]
    alpha.write_publish(first)
    (again,) = reconnect(alpha)
    assert (again.envelope, again.recipients) == (first.envelope, (beta.gid("worker"),))
    world.route(alpha, again)
    assert beta.state(msg_id, "worker") == "waiting"


def test_message_to_another_fleet_is_resent_through_the_coordinator():
    lead = agent("lead", "alpha", takes="pull", transport="pull")
    alpha = Lead("alpha", Clock(), leads_fleet({"alpha": "a", "beta": "b"}), [lead])
    alpha.open_coordinator()
    msg_id = alpha.coord("b")
    alpha.run_at_coordinator(ev.PublishWritten((alpha.coordinator_out.pop().id,)))
    alpha.run_at_coordinator(ev.SessionClosed(1, "reset"))
    assert not any(isinstance(action, do.AtCoordinator) for action in alpha.open())
    alpha.open_coordinator()
    assert [(each.envelope.kind, each.envelope.msg_id) for each in alpha.coordinator_out] == [(Kind.COORD, msg_id)]
