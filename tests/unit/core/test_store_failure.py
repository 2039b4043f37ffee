"""Nothing is acknowledged, delivered or accepted while the store is not writable, and the gateway recovers."""

from __future__ import annotations

from fleettrio.core.model import events as ev
from fleettrio.core.model import requests
from fleettrio.core.model.calls import Offered
from fleettrio.core.model.requests import AttachRequested
from tests.support.core.builders import agent, pair, told
from tests.support.core.messages import brief, by_hand, injected


def test_unstored_message_is_accepted_when_redelivered() -> None:
    _, alpha, beta = pair()
    parsed = by_hand(alpha, "lead", beta.gid("worker"))
    beta.broken = True
    assert told(beta.get(parsed)) == ["commit waiting", "ack", "reserve", "endsession"]
    assert (beta.ledger, beta.gateway.components.inbox.rows) == ({}, {})
    beta.broken = False
    beta.run(ev.StoreRecovered())
    beta.open()
    assert told(beta.get(parsed)) == ["commit waiting", "ack", "reserve"]


def test_message_is_not_injected_unless_injecting_was_stored() -> None:
    _, alpha, beta = pair()
    msg_id, _ = brief(alpha, beta)
    beta.broken = True
    beta.ready(msg_id, "worker")
    assert beta.injected == []
    assert beta.gateway.components.inbox.rows[beta.row(msg_id, "worker").msg_id, beta.gid("worker")].state == "waiting"
    beta.broken = False
    assert "reserve" in told(beta.run(ev.StoreRecovered()))
    beta.put_in(msg_id, "worker")
    assert beta.state(msg_id, "worker") == "injected"


def test_injection_result_is_stored_after_recovery() -> None:
    world, alpha, beta = pair()
    msg_id, _ = brief(alpha, beta)
    brief(alpha, beta)
    beta.ready(msg_id, "worker")
    beta.broken = True
    beta.typed(msg_id, "worker")
    assert beta.state(msg_id, "worker") == "injecting"
    beta.broken = False
    actions = told(beta.run(ev.StoreRecovered()))
    assert [w for w in actions if "agent" not in w and "watch" not in w] == [
        "record injected owed",
        "reserve",
        "publish INJECTED alpha",
    ]
    world.settle()
    assert alpha.fate(msg_id) == "injected"


def test_unstored_receipt_is_rolled_back_and_applied_when_redelivered() -> None:
    _, alpha, beta = pair()
    msg_id, _ = brief(alpha, beta)
    row = alpha.sent(msg_id)
    receipt = injected(beta, alpha, row.msg_id, row.gid, row.leaf)
    alpha.broken = True
    alpha.get(receipt)
    assert alpha.gateway.outbox.rows[row.msg_id, row.gid].state == "confirmed"
    alpha.broken = False
    alpha.run(ev.StoreRecovered())
    assert told(alpha.get(receipt)) == ["sent injected", "ack"]


def test_unstored_remote_send_is_rolled_back() -> None:
    _, alpha, _ = pair()
    msg_id = alpha.send("worker@beta", key="k")
    (publish,) = alpha.taken()
    alpha.broken = True
    assert told(alpha.run(ev.PublishNotWritten(publish.id, "store", "disk full"))) == ["endsession", "fail 3 store"]
    assert (alpha.outbox, alpha.gateway.outbox.rows) == ({}, {})
    alpha.send("worker@beta", key="k")
    assert told(alpha.last) == ["fail 3 store"]
    alpha.broken = False
    alpha.run(ev.StoreRecovered())
    alpha.open()
    assert alpha.send("worker@beta", key="k") != msg_id
    assert "publish SEND" in told(alpha.last)


def test_unstored_local_send_is_rolled_back() -> None:
    _, alpha, _ = pair()
    alpha.broken = True
    alpha.send("lead", key="k")
    assert told(alpha.last)[-2:] == ["fail 3 store", "endsession"]
    assert (alpha.gateway.outbox.rows, alpha.gateway.components.inbox.rows, alpha.ledger) == ({}, {}, {})


def test_store_is_probed_until_it_recovers_without_busy_looping() -> None:
    _, alpha, beta = pair()
    brief(alpha, beta, expires_in_ms=10_000)
    beta.send("lead@alpha", sender="worker", expires_in_ms=1_000)
    (publish,) = beta.taken()
    beta.hand(publish)
    beta.verdict(publish)
    beta.broken = True
    beta.run(ev.AgentSeen(beta.gid("worker"), "working"))
    steps, end = 0, beta.clock.mono + 120
    while (due := beta.gateway.next_deadline()) is not None and due <= end:
        beta.clock.advance(max(0.0, due - beta.clock.mono))
        beta.expire()
        steps += 1
    assert 20 < steps < 120
    beta.broken = False
    beta.run(ev.StoreRecovered())
    beta.wait(40)
    assert beta.gateway.components.inbox.rows == {}


def test_agent_attached_during_an_outage_is_stored_and_watched_after_recovery() -> None:
    _, _, beta = pair()
    beta.broken = True
    call = beta.call()
    beta.run(AttachRequested(call, agent("second", "beta")))
    assert told([beta.results[call]]) == ["fail 3 store"]  # type: ignore[list-item]
    beta.broken = False
    actions = told(beta.run(ev.StoreRecovered()))
    assert "agent second idle" in actions
    assert "watch second" in actions


def test_receipt_whose_confirm_was_not_stored_is_resent_in_the_next_session() -> None:
    world, alpha, beta = pair()
    msg_id, _ = brief(alpha, beta)
    beta.put_in(msg_id, "worker")
    (receipt,) = beta.taken()
    beta.hand(receipt)
    beta.broken = True
    beta.verdict(receipt)
    assert not beta.row(msg_id, "worker").notified
    beta.broken = False
    beta.run(ev.StoreRecovered())
    assert "publish INJECTED alpha" in told(beta.open())
    world.settle()
    assert beta.row(msg_id, "worker").notified


def test_unstored_offer_does_not_reach_the_client() -> None:
    world, alpha, beta = pair()
    msg_id = beta.send("lead@alpha", sender="worker")
    world.settle()
    alpha.broken = True
    alpha.pull("lead")
    assert told(alpha.last)[-2:] == ["fail 3 store", "endsession"]
    alpha.broken = False
    alpha.run(ev.StoreRecovered())
    assert alpha.take("lead") == [msg_id]
    assert not alpha.row(msg_id, "lead").repeat


def test_offer_whose_release_was_not_stored_is_requeued_later() -> None:
    world, alpha, beta = pair()
    msg_id = beta.send("lead@alpha", sender="worker")
    world.settle()
    offered = alpha.pull("lead", "one")
    assert isinstance(offered, Offered)
    alpha.broken = True
    alpha.run(requests.CallEnded(None, "one", gone=True))
    alpha.broken = False
    alpha.run(ev.StoreRecovered())
    assert alpha.state(msg_id, "lead") == "offered"
    assert "record waiting repeat" in told(alpha.wait(121))
    assert alpha.take("lead") == [msg_id]


def test_rolled_back_offer_does_not_affect_the_next_offer() -> None:
    world, alpha, beta = pair()
    msg_id = beta.send("lead@alpha", sender="worker")
    world.settle()
    alpha.broken = True
    alpha.pull("lead", "one")
    alpha.broken = False
    alpha.run(ev.StoreRecovered())
    offered = alpha.pull("lead", "two")
    assert isinstance(offered, Offered)
    alpha.run(requests.CallEnded(None, "one", gone=True))
    alpha.confirm(offered.cursor, "two")
    assert alpha.state(msg_id, "lead") == "drained"
