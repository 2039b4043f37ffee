"""Nothing is acknowledged, delivered or accepted while the store is not writable, and the gateway recovers."""

import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.model import requests
from fleettrio.core.model.actions import WatchEntity
from fleettrio.core.model.calls import Offered
from fleettrio.core.model.requests import AttachRequested
from tests.support.core.builders import agent, pair, summarise
from tests.support.core.messages import injected, send_task, signed_send


def test_unstored_message_is_accepted_when_redelivered() -> None:
    _, alpha, beta = pair()
    parsed = signed_send(alpha, "lead", beta.gid("worker"))
    beta.store_broken = True
    assert summarise(beta.receive(parsed)) == ["commit waiting", "ack", "reserve", "endsession"]
    assert (beta.ledger, beta.gateway.components.inbox.rows) == ({}, {})
    beta.store_broken = False
    beta.run(ev.StoreRecovered())
    beta.open()
    assert summarise(beta.receive(parsed)) == ["commit waiting", "ack", "reserve"]


def test_message_is_not_injected_unless_injecting_was_stored() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    beta.store_broken = True
    beta.ready(msg_id, "worker")
    assert beta.injected == []
    assert beta.gateway.components.inbox.rows[beta.row(msg_id, "worker").msg_id, beta.gid("worker")].state == "waiting"
    beta.store_broken = False
    assert "reserve" in summarise(beta.run(ev.StoreRecovered()))
    beta.inject(msg_id, "worker")
    assert beta.state(msg_id, "worker") == "injected"


@pytest.mark.parametrize("is_detached", [False, True])
def test_agent_that_is_away_is_still_watched_after_recovery_unless_detached(is_detached: bool) -> None:
    _, _, beta = pair()
    gid = beta.gid("worker")
    beta.run(AttachRequested(beta.call(), agent("worker", "beta", wakes=True)))
    beta.run(requests.DetachRequested(beta.call(), gid, False) if is_detached else ev.AgentSeen(gid, "away"))
    watches = [action for action in beta.run(ev.StoreRecovered()) if isinstance(action, WatchEntity)]
    assert [watch.present for watch in watches if watch.entity.gid == gid] == [not is_detached]


def test_injection_result_is_stored_after_recovery() -> None:
    world, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    send_task(alpha, beta)
    beta.ready(msg_id, "worker")
    beta.store_broken = True
    beta.finish_write(msg_id, "worker")
    assert beta.state(msg_id, "worker") == "injecting"
    beta.store_broken = False
    actions = summarise(beta.run(ev.StoreRecovered()))
    assert [w for w in actions if "agent" not in w and "watch" not in w] == [
        "peer alpha",
        "record injected owed",
        "reserve",
        "publish INJECTED alpha",
    ]
    world.settle()
    assert alpha.sent_state(msg_id) == "injected"


def test_unstored_receipt_is_rolled_back_and_applied_when_redelivered() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    row = alpha.sent(msg_id)
    receipt = injected(beta, alpha, row.msg_id, row.gid, row.leaf)
    alpha.store_broken = True
    alpha.receive(receipt)
    assert alpha.gateway.outbox.rows[row.msg_id, row.gid].state == "confirmed"
    alpha.store_broken = False
    alpha.run(ev.StoreRecovered())
    assert summarise(alpha.receive(receipt)) == ["sent injected", "ack"]


def test_unstored_remote_send_is_rolled_back() -> None:
    _, alpha, _ = pair()
    msg_id = alpha.send("worker@beta", key="k")
    (publish,) = alpha.pop_publishes()
    alpha.store_broken = True
    assert summarise(alpha.run(ev.PublishNotWritten(publish.id, "store", "disk full"))) == [
        "endsession",
        "fail 3 store",
    ]
    assert (alpha.outbox, alpha.gateway.outbox.rows) == ({}, {})
    alpha.send("worker@beta", key="k")
    assert summarise(alpha.last) == ["fail 3 store"]
    alpha.store_broken = False
    alpha.run(ev.StoreRecovered())
    alpha.open()
    assert alpha.send("worker@beta", key="k") != msg_id
    assert "publish SEND" in summarise(alpha.last)


def test_unstored_local_send_is_rolled_back() -> None:
    _, alpha, _ = pair()
    alpha.store_broken = True
    alpha.send("lead", key="k")
    assert summarise(alpha.last)[-2:] == ["fail 3 store", "endsession"]
    assert (alpha.gateway.outbox.rows, alpha.gateway.components.inbox.rows, alpha.ledger) == ({}, {}, {})


def test_store_is_probed_until_it_recovers_without_busy_looping() -> None:
    _, alpha, beta = pair()
    send_task(alpha, beta, expires_in_ms=10_000)
    beta.send("lead@alpha", sender="worker", expires_in_ms=1_000)
    (publish,) = beta.pop_publishes()
    beta.write_publish(publish)
    beta.settle_publish(publish)
    beta.store_broken = True
    beta.run(ev.AgentSeen(beta.gid("worker"), "working"))
    steps, end = 0, beta.clock.mono + 120
    while (due := beta.gateway.next_deadline()) is not None and due <= end:
        beta.clock.advance(max(0.0, due - beta.clock.mono))
        beta.expire()
        steps += 1
    assert 20 < steps < 120
    beta.store_broken = False
    beta.run(ev.StoreRecovered())
    beta.wait(40)
    assert beta.gateway.components.inbox.rows == {}


def test_agent_attached_during_an_outage_is_stored_and_watched_after_recovery() -> None:
    _, _, beta = pair()
    beta.store_broken = True
    call = beta.call()
    beta.run(AttachRequested(call, agent("second", "beta")))
    assert summarise([beta.results[call]]) == ["fail 3 store"]  # type: ignore[list-item]
    beta.store_broken = False
    actions = summarise(beta.run(ev.StoreRecovered()))
    assert "agent second idle" in actions
    assert "watch second" in actions


def test_receipt_whose_confirm_was_not_stored_is_resent_in_the_next_session() -> None:
    world, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    beta.inject(msg_id, "worker")
    (receipt,) = beta.pop_publishes()
    beta.write_publish(receipt)
    beta.store_broken = True
    beta.settle_publish(receipt)
    assert not beta.row(msg_id, "worker").notified
    beta.store_broken = False
    beta.run(ev.StoreRecovered())
    assert "publish INJECTED alpha" in summarise(beta.open())
    world.settle()
    assert beta.row(msg_id, "worker").notified


def test_unstored_offer_does_not_reach_the_client() -> None:
    world, alpha, beta = pair()
    msg_id = beta.send("lead@alpha", sender="worker")
    world.settle()
    alpha.store_broken = True
    alpha.pull("lead")
    assert summarise(alpha.last)[-2:] == ["fail 3 store", "endsession"]
    alpha.store_broken = False
    alpha.run(ev.StoreRecovered())
    assert alpha.drain("lead") == [msg_id]
    assert not alpha.row(msg_id, "lead").repeat


def test_offer_whose_release_was_not_stored_is_requeued_later() -> None:
    world, alpha, beta = pair()
    msg_id = beta.send("lead@alpha", sender="worker")
    world.settle()
    offered = alpha.pull("lead", "one")
    assert isinstance(offered, Offered)
    alpha.store_broken = True
    alpha.run(requests.CallEnded(None, "one", gone=True))
    alpha.store_broken = False
    alpha.run(ev.StoreRecovered())
    assert alpha.state(msg_id, "lead") == "offered"
    assert "record waiting repeat" in summarise(alpha.wait(121))
    assert alpha.drain("lead") == [msg_id]


def test_rolled_back_offer_does_not_affect_the_next_offer() -> None:
    world, alpha, beta = pair()
    msg_id = beta.send("lead@alpha", sender="worker")
    world.settle()
    alpha.store_broken = True
    alpha.pull("lead", "one")
    alpha.store_broken = False
    alpha.run(ev.StoreRecovered())
    offered = alpha.pull("lead", "two")
    assert isinstance(offered, Offered)
    alpha.run(requests.CallEnded(None, "one", gone=True))
    alpha.confirm(offered.cursor, "two")
    assert alpha.state(msg_id, "lead") == "drained"


def test_unstored_publish_result_becomes_outcome_unknown_after_recovery() -> None:
    _, alpha, _ = pair()
    msg_id = alpha.send("worker@beta")
    alpha.write_publish(*alpha.pop_publishes())
    alpha.store_broken = True
    alpha.run(ev.SessionClosed(1, "closed"))
    alpha.store_broken = False
    alpha.run(ev.StoreRecovered())
    assert alpha.sent_state(msg_id) == "outcome-unknown(no-confirm)"
