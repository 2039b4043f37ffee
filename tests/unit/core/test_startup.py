"""Recovery at start-up, using only the rows that the previous process stored."""

import msgspec

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.ids import WallMs
from tests.support.core.builders import pair, summarise
from tests.support.core.messages import send_task


def test_interrupted_injection_becomes_unconfirmed_and_is_not_repeated() -> None:
    world, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    beta.ready(msg_id, "worker")
    assert "record unconfirmed(crashed) owed" in summarise(beta.start())
    beta.open()
    world.settle()
    assert alpha.sent_state(msg_id) == "unconfirmed(crashed)"
    assert summarise(beta.run(ev.AgentSeen(beta.gid("worker"), "idle"))) == []


def test_queued_message_is_delivered_after_a_restart() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    assert "reserve" in summarise(beta.start())
    beta.inject(msg_id, "worker")
    assert beta.state(msg_id, "worker") == "injected"


def test_reservation_is_retried_if_the_transport_was_not_ready() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    beta.start()
    beta.run(ev.AgentNotReady(beta.gid("worker"), msg_id, "the delivery task is still starting", "idle"))
    assert summarise(beta.run(ev.AgentSeen(beta.gid("worker"), "idle"))) == ["reserve"]


def test_offered_message_is_offered_again_as_a_repeat() -> None:
    world, alpha, beta = pair()
    msg_id = beta.send("lead@alpha", sender="worker")
    world.settle()
    alpha.pull("lead")
    assert "record waiting repeat" in summarise(alpha.start())
    alpha.pull("lead")
    assert summarise(alpha.last) == ["record offered repeat", "resolve offered 1"]
    assert alpha.row(msg_id, "lead").repeat


def test_unconfirmed_receipt_is_resent_and_the_duplicate_is_harmless() -> None:
    world, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    beta.inject(msg_id, "worker")
    (receipt,) = beta.pop_publishes()
    alpha.receive(beta.signed(receipt))
    beta.start()
    assert "publish INJECTED alpha" in summarise(beta.open())
    world.settle()
    assert (alpha.sent_state(msg_id), beta.row(msg_id, "worker").notified) == ("injected", True)
    assert alpha.journal == []


def test_unconfirmed_send_becomes_unknown_and_is_queried_at_the_first_heartbeat() -> None:
    world, alpha, beta = pair()
    msg_id = alpha.send("worker@beta")
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    beta.receive(alpha.signed(publish))
    assert "sent outcome-unknown(gateway-restarted)" in summarise(alpha.start())
    alpha.open()
    beta.run(ev.HeartbeatDue())
    (heartbeat,) = beta.pop_publishes()
    assert "publish QUERY beta" in summarise(alpha.receive(beta.signed(heartbeat)))
    world.settle()
    assert alpha.sent_state(msg_id) == "confirmed"


def test_confirm_lost_in_a_crash_is_recovered_by_a_query() -> None:
    """A confirm does not force a commit, because the recipient's host can supply the state if it is lost."""
    world, alpha, beta = pair()
    msg_id = alpha.send("worker@beta")
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    key = msg_id, beta.gid("worker")
    accepted = alpha.outbox[key]
    beta.receive(alpha.signed(publish))
    assert do.may_wait(do.split_actions(alpha.settle_publish(publish))[0])
    alpha.outbox[key] = accepted  # the process died before the next commit
    assert "sent outcome-unknown(gateway-restarted)" in summarise(alpha.start())
    alpha.open()
    beta.run(ev.HeartbeatDue())
    world.settle()
    assert alpha.sent_state(msg_id) == "confirmed"


def test_confirm_after_outcome_unknown_is_committed_immediately() -> None:
    """If this write were lost, the row would keep its outdated `outcome-unknown` reason."""
    _, alpha, _ = pair()
    msg_id = alpha.send("worker@beta")
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.run(ev.SessionClosed(1, "reset by peer"))
    assert "outcome-unknown" in alpha.sent_state(msg_id)
    assert not do.may_wait(do.split_actions(alpha.settle_publish(publish))[0])


def test_pending_recall_is_resent_after_a_restart() -> None:
    world, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    alpha.cancel(msg_id)
    alpha.start()
    alpha.open()
    beta.run(ev.HeartbeatDue())
    (heartbeat,) = beta.pop_publishes()
    assert "publish RECALL beta" in summarise(alpha.receive(beta.signed(heartbeat)))
    world.settle()
    assert alpha.sent_state(msg_id) == "recalled"


def test_pending_receipts_for_one_host_are_batched() -> None:
    world, alpha, beta = pair()
    ids = [send_task(alpha, beta)[0] for _ in range(3)]
    beta.run(ev.SessionClosed(1, "reset"))
    for msg_id in ids:
        beta.inject(msg_id, "worker")
    assert beta.out == []
    assert "publish OUTCOME alpha injected injected injected" in summarise(beta.open())
    world.settle()
    assert {alpha.sent_state(msg_id) for msg_id in ids} == {"injected"}
    assert all(beta.row(msg_id, "worker").notified for msg_id in ids)


def test_confirm_of_an_outdated_receipt_does_not_overwrite_the_newer_state() -> None:
    _, alpha, beta = pair()
    held, _ = send_task(beta, alpha, "lead@alpha", sender="worker")
    (in_flight,) = alpha.pop_publishes()
    beta.cancel(held)
    for publish in beta.pop_publishes():
        alpha.receive(beta.signed(publish))
    for publish in alpha.pop_publishes():
        beta.receive(alpha.signed(publish))
    assert beta.sent_state(held) == "recalled"
    alpha.write_publish(in_flight)
    assert summarise(alpha.settle_publish(in_flight)) == []
    assert alpha.state(held, "lead") == "recalled"
    assert beta.journal == []


def test_nacked_receipt_is_retried() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    beta.inject(msg_id, "worker")
    (receipt,) = beta.pop_publishes()
    beta.write_publish(receipt)
    assert summarise(beta.settle_publish(receipt, "nacked")) == []
    assert "publish INJECTED alpha" in summarise(beta.wait(31))


def test_epoch_from_a_wrong_clock_is_reset() -> None:
    world, alpha, beta = pair()
    beta.epoch = 2**60
    worker = beta.entities[beta.gid("worker")]
    beta.entities[worker.gid] = msgspec.structs.replace(worker, rev=2**60, since=WallMs(2**60))
    beta.clock.advance(1)
    actions = summarise(beta.start())
    assert "note epoch clock" in actions
    assert int(beta.settings["epoch"]) == beta.clock.wall
    beta.open()
    world.settle()
    assert alpha.gateway.roster.peers[beta.name].epoch == beta.clock.wall


def test_epoch_slightly_ahead_of_the_clock_is_incremented() -> None:
    _, _, beta = pair()
    beta.epoch = beta.clock.wall + 3_600_000
    assert "note epoch clock" not in summarise(beta.start())
    assert int(beta.settings["epoch"]) == beta.clock.wall + 3_600_001
