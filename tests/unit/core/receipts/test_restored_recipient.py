"""Senders' outcomes when the recipient's store was restored while their messages were at the broker."""

import pytest

from fleettrio.core.model.events import AgentReserved, HeartbeatDue, HookDeliveryObserved
from fleettrio.core.model.requests import AttachRequested
from fleettrio.core.state.clock_guard import RESTORED_SETTING
from fleettrio.core.state.outbox import FOLLOW_LOST_S
from fleettrio.ids import WallMs
from fleettrio.wire.envelope import Kind
from tests.support.core.builders import agent, pair
from tests.support.core.messages import failed, outcome, signed_query


def lose_store(host) -> None:
    host.ledger.clear()
    host.store_created_at = WallMs(host.clock.wall)
    host.start()
    host.open()


def queried_too_early():
    """Restore beta, and let a QUERY overtake the message to its pull client."""
    world, alpha, beta = pair(reporters=("beta",))
    beta.run(AttachRequested(beta.call(), agent("reader", "beta", takes="pull", transport="pull")))
    beta.wait(2)
    world.settle()
    msg_id = alpha.send("reader@beta")
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    world.clock.advance(1)
    lose_store(beta)
    row = alpha.sent(msg_id)
    beta.receive(signed_query(Kind.QUERY, alpha, beta, (*row.key, row.leaf)))
    world.settle()
    assert alpha.sent_state(msg_id) == "unconfirmed(ledger-lost)"
    return world, alpha, beta, row, alpha.signed(publish)


def alarms(host) -> list[str]:
    return [entry.what for entry in host.journal if entry.alarm]


def test_message_read_after_a_restore_ends_as_drained() -> None:
    world, alpha, beta, row, message = queried_too_early()
    beta.receive(message)
    world.settle()
    assert alpha.sent_state(row.msg_id) == "held"
    assert beta.drain("reader") == [row.msg_id]
    world.settle()
    assert (alpha.sent_state(row.msg_id), alarms(alpha)) == ("drained", [])


def test_recall_blocks_a_message_from_before_a_restore_without_denying_its_delivery() -> None:
    world, alpha, beta, row, message = queried_too_early()
    beta.receive(signed_query(Kind.RECALL, alpha, beta, (*row.key, row.leaf)))
    beta.receive(message)
    beta.start()
    beta.open()
    beta.receive(message)
    world.settle()
    assert (beta.drain("reader"), alpha.sent_state(row.msg_id)) == ([], "unconfirmed(ledger-lost)")


@pytest.mark.parametrize("state", ["injected", "drained", "expired", "superseded"])
def test_any_outcome_replaces_ledger_lost_and_is_not_doubted_again(state: str) -> None:
    _, alpha, beta, row, _ = queried_too_early()
    for each in (state, "unconfirmed"):
        alpha.receive(outcome(beta, alpha, (*row.key, row.leaf, each)))
    assert (alpha.sent_state(row.msg_id), alarms(alpha)) == (state, [])


@pytest.mark.parametrize("reason", ["expired", "refused: expired at beta"])
def test_failure_of_a_copy_does_not_replace_ledger_lost(reason: str) -> None:
    _, alpha, beta, row, _ = queried_too_early()
    alpha.receive(failed(beta, alpha, *row.key, row.leaf, reason))
    assert (alpha.sent_state(row.msg_id), alarms(alpha)) == ("unconfirmed(ledger-lost)", [])


@pytest.mark.parametrize("is_queried_first", [True, False])
def test_task_that_a_lost_machine_delivered_never_ends_as_expired(is_queried_first: bool) -> None:
    world, alpha, beta = pair()
    task = alpha.send("worker@beta", any=True, expires_in_ms=10_000)
    (publish,) = alpha.pop_publishes()
    world.route(alpha, publish)
    beta.inject(task, "worker")  # neither its receipt nor its acknowledgement reaches the broker
    world.clock.advance(60)
    lose_store(beta)
    if is_queried_first:
        row = alpha.sent(task)
        beta.receive(signed_query(Kind.QUERY, alpha, beta, (*row.key, row.leaf)))
    beta.receive(alpha.signed(publish))
    world.settle()
    assert beta.gateway.refusal_counts == {"expired": 1}
    assert alpha.sent_state(task) == "unconfirmed(ledger-lost)"


def test_message_that_a_lost_machine_delivered_never_ends_as_superseded() -> None:
    world, alpha, beta = pair()
    first = alpha.send("worker@beta")
    (publish,) = alpha.pop_publishes()
    world.route(alpha, publish)
    beta.inject(first, "worker")
    world.clock.advance(1)
    lose_store(beta)
    beta.pop_publishes()
    alpha.send("worker@beta", supersedes=first)
    world.settle()
    beta.receive(alpha.signed(publish))
    world.settle()
    assert alpha.sent_state(first) == "unconfirmed(ledger-lost)"


def test_older_message_is_not_injected_when_its_recipient_changes_to_push_delivery() -> None:
    _, _, beta, row, message = queried_too_early()
    beta.receive(message)
    beta.run(AttachRequested(beta.call(), agent("reader", "beta")))
    assert (beta.state(row.msg_id, "reader"), beta.deliveries) == ("unconfirmed(ledger-lost)", [])


def restore_under_a_slow_clock(host) -> None:
    host.ledger.clear()
    host.pop_publishes()
    host.store_created_at = WallMs(host.clock.wall - 20_000)
    host.settings[RESTORED_SETTING] = "1"
    host.start()
    host.open()


@pytest.mark.parametrize(("kind", "after_s"), [(Kind.RECALL, 0), (Kind.QUERY, 30)])
def test_a_restore_under_a_slow_clock_does_not_deny_a_delivery(kind, after_s) -> None:
    world, alpha, beta = pair()
    msg_id = alpha.send("worker@beta")
    world.route(alpha, *alpha.pop_publishes())
    row = alpha.sent(msg_id)
    beta.inject(row.msg_id, "worker")
    restore_under_a_slow_clock(beta)
    world.clock.advance(after_s)
    for _ in range(2):
        beta.receive(signed_query(kind, alpha, beta, (*row.key, row.leaf)))
        world.settle()
        assert alpha.sent_state(row.msg_id) == "unconfirmed(ledger-lost)"


@pytest.mark.parametrize(
    ("kind", "after_s", "reported", "stored"),
    [
        (Kind.QUERY, 0, "confirmed", "waiting"),
        (Kind.RECALL, 0, "unconfirmed(ledger-lost)", "recalled"),
        (Kind.RECALL, 11, "recalled", "recalled"),
    ],
)
def test_a_request_overtakes_a_message_that_was_sent_after_a_restore(kind, after_s, reported, stored) -> None:
    world, alpha, beta = pair()
    restore_under_a_slow_clock(beta)
    world.settle()
    world.clock.advance(after_s)
    msg_id = alpha.send("worker@beta")
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    row = alpha.sent(msg_id)
    beta.receive(signed_query(kind, alpha, beta, (*row.key, row.leaf)))
    world.settle()
    assert alpha.sent_state(row.msg_id) == reported
    beta.receive(alpha.signed(publish))
    assert beta.state(row.msg_id, "worker") == stored


@pytest.mark.parametrize(
    ("to", "before"), [("reader@beta", "held"), ("human@beta", "held"), ("worker@beta", "confirmed")]
)
def test_a_queued_message_that_a_restore_lost_ends_although_it_seems_newer(to, before) -> None:
    world, alpha, beta = pair()
    beta.run(AttachRequested(beta.call(), agent("reader", "beta", takes="pull", transport="pull")))
    beta.wait(2)
    world.settle()
    msg_id = alpha.send(to)
    world.settle()
    restore_under_a_slow_clock(beta)
    beta.run(HeartbeatDue())
    world.settle()
    assert alpha.sent_state(msg_id) == before
    for _ in range(8):
        alpha.wait(5)
        beta.run(HeartbeatDue())
        world.settle()
    assert alpha.sent_state(msg_id) == "unconfirmed(ledger-lost)"


def test_a_withdrawal_that_overtakes_a_task_after_a_restore_neither_ends_nor_moves_it() -> None:
    world, alpha, beta = pair()
    restore_under_a_slow_clock(beta)
    world.settle()
    task = alpha.send("worker@beta", any=True)
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    components, now = alpha.gateway.components, alpha.clock.now
    components.outbox.recall(alpha.sent(task), now)
    world.route(alpha, *components.reconciler.recall(beta.name, now))
    world.settle()
    beta.receive(alpha.signed(publish))
    assert (alpha.sent_state(task), beta.state(task, "worker")) == ("confirmed", "waiting")


def test_late_evidence_of_a_delivery_keeps_the_reason_why_its_task_has_ended() -> None:
    world, alpha, beta = pair()
    task = alpha.send("worker@beta")
    world.clock.advance(1)
    lose_store(beta)
    world.settle()
    assert beta.state(task, "worker") == "unconfirmed(ledger-lost)"
    beta.run(HookDeliveryObserved(beta.gid("worker"), (task,), "turn"))
    world.settle()
    assert (alpha.sent_state(task), alpha.sent(task).answer) == ("injected(ledger-lost)", "ended")


def test_a_task_that_the_backup_caught_during_its_delivery_ends_as_ledger_lost() -> None:
    world, alpha, beta = pair()
    task = alpha.send("worker@beta")
    world.settle()
    beta.run(AgentReserved(beta.gid("worker"), task))
    world.clock.advance(1)
    beta.store_created_at = WallMs(beta.clock.wall)
    beta.settings[RESTORED_SETTING] = "1"
    beta.start()
    beta.open()
    beta.run(HookDeliveryObserved(beta.gid("worker"), (task,), "turn"))
    world.settle()
    assert (alpha.sent_state(task), alpha.sent(task).answer) == ("injected(ledger-lost)", "ended")


def test_the_wait_ends_soon_after_a_recall_has_met_a_restored_store() -> None:
    world, alpha, beta = pair()
    restore_under_a_slow_clock(beta)
    world.settle()
    task = alpha.send("worker@beta")
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    alpha.cancel(task)
    world.settle()
    assert (alpha.sent_state(task), alpha.sent(task).answer) == ("unconfirmed(ledger-lost)", "")
    alpha.wait(FOLLOW_LOST_S)
    world.settle()
    assert alpha.sent(task).answer == "ended"


def test_a_restored_store_does_not_change_why_a_task_has_failed() -> None:
    world, alpha, beta = pair()
    task = alpha.send("worker@beta")
    (publish,) = alpha.pop_publishes()
    world.route(alpha, publish)
    row = alpha.sent(task)
    alpha.receive(failed(beta, alpha, *row.key, row.leaf, "file-corrupt"))
    world.clock.advance(1)
    lose_store(beta)
    beta.receive(alpha.signed(publish))
    world.settle()
    assert (alpha.sent_state(task), alpha.sent(task).answer) == ("failed(file-corrupt)", "")
