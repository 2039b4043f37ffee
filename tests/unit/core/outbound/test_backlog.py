"""Replies and `send --queue` messages outlast a lost link and a restart."""

import pytest

from fleettrio.core.fleet.link import CONFIRM_LIMIT_S
from fleettrio.core.model import events as ev
from fleettrio.core.model.actions import Fail, Load, may_wait, split_actions
from fleettrio.core.model.requests import DetachRequested
from fleettrio.core.outbound import backlog, resend
from fleettrio.wire.envelope import Kind
from tests.support.core.builders import Host, fleet_of, pair
from tests.support.core.messages import failed
from tests.support.core.turns import start_task

LOST = ev.SessionClosed(1, "link lost")


def published(host: Host, kind: Kind = Kind.SEND) -> list:
    return [publish for publish in host.pop_publishes() if publish.envelope.kind == kind]


def last_result(host: Host):
    return host.results[max(host.results)]


def test_reply_written_offline_arrives_once_after_a_restart() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    beta.run(LOST)
    reply = beta.reply(task, "worker")
    assert [row.state for row in last_result(beta).rows] == ["queued"]
    assert beta.row(task, "worker").answer == "answered"
    beta.start()
    assert beta.sent_state(reply) == "queued"
    beta.open()
    world.settle()
    assert alpha.drain("lead") == [reply]
    assert not beta.resend_bodies
    beta.start()
    beta.open()
    assert not published(beta, Kind.REPLY)


@pytest.mark.parametrize("was_written", [False, True])
def test_reply_is_stored_before_its_sender_learns_that_the_link_broke(was_written: bool) -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    reply = beta.reply(task, "worker")
    (publish,) = published(beta, Kind.REPLY)
    assert not beta.resend_bodies
    if was_written:
        beta.write_publish(publish)
        alpha.receive(beta.signed(publish))
    beta.run(LOST)
    assert [row.is_queued for row in last_result(beta).rows] == [True]
    beta.start()
    beta.open()
    world.settle()
    assert alpha.drain("lead") == [reply]


@pytest.mark.parametrize("kind", [Kind.SEND, Kind.REPLY])
def test_nothing_is_published_again_to_a_session_that_is_ending(kind) -> None:
    """The publisher stops before the session is reported closed. Each further attempt would fail at once, for ever."""
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    msg_id = beta.reply(task, "worker") if kind == Kind.REPLY else beta.send("lead@alpha", queue=True)
    (publish,) = published(beta, kind)
    beta.run(ev.PublishNotWritten(publish.id, "broker-unreachable", "the session ended"))
    later = beta.send("lead@alpha", queue=True)
    assert not beta.pop_publishes()
    beta.run(LOST)
    beta.open()
    world.settle()
    assert alpha.drain("lead") == [msg_id, later]


def test_reply_that_the_broker_refuses_at_once_fails() -> None:
    world, alpha, beta = pair()
    reply = beta.reply(start_task(world, alpha, beta), "worker")
    (publish,) = published(beta, Kind.REPLY)
    beta.write_publish(publish)
    beta.settle_publish(publish, "unroutable")
    assert beta.sent_state(reply) == "failed(unroutable)"


def test_queued_sends_keep_their_order_and_plain_sends_fail_fast(monkeypatch) -> None:
    monkeypatch.setattr(backlog, "WINDOW", 2)
    world, alpha, beta = pair()
    beta.run(LOST)
    ids = [beta.send("lead@alpha", queue=True) for _ in range(5)]
    assert beta.sent_state(beta.send("lead@alpha")) == "failed(broker-unreachable)"
    beta.start()
    beta.open()
    ids.append(beta.send("lead@alpha", queue=True))
    assert sum(publish.envelope.kind == Kind.SEND for publish in beta.out) == 2
    world.settle()
    assert alpha.drain("lead") == ids


@pytest.mark.parametrize("restarts", [False, True])
def test_queued_sends_keep_their_order_when_their_ids_descend(restarts) -> None:
    world, alpha, beta = pair()
    ids = sorted((beta.new_id() for _ in range(3)), reverse=True)  # as when the clock is set back
    beta.run(LOST)
    for msg_id in ids:
        beta.send("lead@alpha", queue=True, msg_ids=(msg_id,))
    if restarts:
        beta.start()
    beta.open()
    world.settle()
    assert alpha.drain("lead") == ids


def test_confirm_needs_a_commit_only_while_more_messages_are_due(monkeypatch) -> None:
    monkeypatch.setattr(backlog, "WINDOW", 1)
    _, _, beta = pair()
    beta.run(LOST)
    for _ in range(2):
        beta.send("lead@alpha", queue=True)
    beta.open()
    for is_last in (False, True):
        (publish,) = published(beta)
        beta.write_publish(publish)
        records, _ = split_actions(beta.run(ev.PublishSettled(publish.id, "confirmed", "")))
        assert may_wait(records) is is_last
    assert not beta.resend_bodies


def test_cancel_and_expiry_remove_a_queued_message() -> None:
    _, alpha, _ = pair()
    alpha.run(LOST)
    cancelled, expired = (alpha.send("worker@beta", queue=True, expires_in_ms=5_000) for _ in range(2))
    alpha.cancel(cancelled)
    alpha.wait(5)
    assert (alpha.sent_state(cancelled), alpha.sent_state(expired)) == ("recalled", "expired")
    assert not alpha.resend_bodies
    alpha.open()
    assert not published(alpha)


@pytest.mark.parametrize("is_late", [False, True])
def test_message_that_a_full_queue_refused_is_sent_again_later(is_late) -> None:
    world, alpha, beta = pair()
    alpha.run(LOST)
    msg_id = alpha.send("worker@beta", queue=True)
    alpha.open()
    (publish,) = published(alpha)
    alpha.write_publish(publish)
    if is_late:
        for _ in range(int(CONFIRM_LIMIT_S) + 1):
            alpha.run(ev.LinkActive(alpha.clock.now.mono))
            alpha.wait(1)
        assert alpha.sent_state(msg_id) == "outcome-unknown(no-confirm)"
    alpha.settle_publish(publish, "nacked")
    assert not published(alpha)
    alpha.wait(backlog.RETRY_S)
    world.settle()
    assert beta.state(msg_id, "worker") == "waiting"


def test_queued_message_fails_if_its_recipient_was_removed() -> None:
    world, alpha, beta = pair()
    alpha.run(ev.LinkBlocked("low on disk"))
    msg_id = alpha.send("worker@beta", queue=True)
    beta.run(DetachRequested(beta.call(), beta.gid("worker"), forget=True))
    world.settle()
    alpha.run(ev.LinkUnblocked())
    world.settle()
    assert alpha.sent_state(msg_id) == "failed(unroutable)"


def test_queued_message_fails_if_its_recipient_was_removed_before_a_restart() -> None:
    world, alpha, beta = pair()
    alpha.run(ev.LinkBlocked("low on disk"))
    msg_id = alpha.send("worker@beta", queue=True)
    beta.run(DetachRequested(beta.call(), beta.gid("worker"), forget=True))
    world.settle()
    alpha.start()
    alpha.open()
    for _ in range(3):
        beta.run(ev.HeartbeatDue())
        world.settle()
        alpha.wait(backlog.RETRY_S)
    assert alpha.sent_state(msg_id) == "failed(unroutable)"


def test_queued_message_fails_if_its_host_is_revoked() -> None:
    _, alpha, _ = pair()
    alpha.run(LOST)
    msg_id = alpha.send("worker@beta", queue=True)
    alpha.trust(fleet_of(["alpha", "beta"], revoked=["beta"], rev=2))
    assert alpha.sent_state(msg_id) == "failed(host-revoked)"
    assert not alpha.resend_bodies


def test_queue_is_refused_past_its_limit_but_a_reply_is_not(monkeypatch) -> None:
    monkeypatch.setattr(backlog, "MAX_MESSAGES", 1)
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    beta.run(LOST)
    beta.send("lead@alpha", queue=True)
    beta.send("lead@alpha", queue=True)
    assert last_result(beta).reason == "too-many"
    assert beta.sent_state(beta.reply(task, "worker")) == "queued"


def test_store_failure_neither_sends_a_refused_message_nor_loses_a_stored_one() -> None:
    _, alpha, _ = pair()
    alpha.run(LOST)
    stored = alpha.send("worker@beta", queue=True)
    for request in (lambda: alpha.send("worker@beta", queue=True), lambda: alpha.cancel(stored)):
        alpha.store_broken = True
        request()
        assert isinstance(last_result(alpha), Fail)
        alpha.store_broken = False
        alpha.run(ev.StoreRecovered())
    alpha.open()
    assert [publish.envelope.msg_id for publish in published(alpha)] == [stored]


@pytest.mark.parametrize("queue", [False, True])
def test_a_failed_publish_is_not_left_in_doubt_by_a_full_disk(queue) -> None:
    _, alpha, _ = pair()
    msg_id = alpha.send("worker@beta", queue=queue)
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.store_broken = True
    alpha.settle_publish(publish, "queue-unavailable")
    assert isinstance(last_result(alpha), Fail)
    alpha.store_broken = False
    alpha.run(ev.StoreRecovered())
    assert alpha.sent_state(msg_id) == "failed(queue-unavailable)"


@pytest.mark.parametrize(
    ("reason", "then", "is_resent"),
    [
        ("refused: key-generation at beta", "", True),
        ("refused: key-generation at beta", "restart", True),
        ("refused: key-generation at beta", "cancel", False),
        ("refused: key-generation at beta", "no text", False),
        ("refused: malformed at beta", "", False),
    ],
)
def test_a_refused_resend_is_repeated_if_the_cause_can_pass(reason, then, is_resent) -> None:
    _, alpha, beta = pair()
    msg_id = alpha.send("worker@beta", queue=True)
    alpha.write_publish(*published(alpha))
    alpha.run(LOST)
    alpha.open()
    (second,) = published(alpha)
    alpha.write_publish(second)
    alpha.settle_publish(second)
    row = alpha.sent(msg_id)
    alpha.receive(failed(beta, alpha, *row.key, row.leaf, reason))
    assert alpha.sent_state(msg_id) == "unknown(other-copy)"
    if then == "restart":
        alpha.start()
        alpha.open()
    elif then == "cancel":
        alpha.cancel(msg_id)
    elif then == "no text":
        alpha.sent_texts.clear()
    assert not published(alpha)
    alpha.wait(resend.MIN_RETRY_MS / 1_000 + 1)
    assert [one.body for one in published(alpha)] == [second.body] * is_resent


def test_many_refused_resends_are_read_one_at_a_time() -> None:
    _, alpha, beta = pair()
    ids = [alpha.send("worker@beta", queue=True) for _ in range(5)]
    for publish in published(alpha):
        alpha.write_publish(publish)
    alpha.run(LOST)
    alpha.open()
    for publish in published(alpha):
        alpha.write_publish(publish)
        alpha.settle_publish(publish)
    for row in map(alpha.sent, ids):
        alpha.receive(failed(beta, alpha, *row.key, row.leaf, "refused: key-generation at beta"))
    del alpha.sent_texts[ids[0]]
    alpha.clock.advance(resend.MIN_RETRY_MS / 1_000 + 1)
    actions = alpha.gateway.expire(alpha.clock.now)
    assert sum(isinstance(action, Load) for action in actions) == 1
    alpha.perform(actions)
    assert sorted(one.envelope.msg_id for one in published(alpha)) == sorted(ids[1:])
