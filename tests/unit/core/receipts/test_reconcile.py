"""How a recipient's gateway answers RECALL and QUERY, by row state and requesting host."""

import pytest

from fleettrio.core.inbound.deduplication import known_leaf
from fleettrio.core.inbound.tombstones import RECALL_RATE
from fleettrio.core.model import actions as do
from fleettrio.core.model.calls import Offered
from fleettrio.core.model.events import Event, Loaded, LoadFailed
from fleettrio.core.model.requests import DetachRequested
from fleettrio.core.state.receipt_queue import MAX_RECEIPTS_PER_BATCH
from fleettrio.daemon.views.status_text import sent_status_text
from fleettrio.ids import Leaf
from fleettrio.wire.envelope import Kind
from tests.support.core.builders import Host, World, pair, summarise
from tests.support.core.messages import send_task, signed_query, signed_send

OTHER_LEAF = Leaf(b"x" * 32)


def load_of(host: Host, event: Event) -> do.Load:
    """Handle `event` and return the store read that it requests, without completing the read."""
    (load,) = [action for action in host.gateway.handle(event, host.clock.now) if isinstance(action, do.Load)]
    return load


def test_message_recalled_before_arrival_is_acknowledged_but_not_delivered() -> None:
    _, alpha, beta = pair()
    parsed = signed_send(alpha, "lead", beta.gid("worker"))
    key = (parsed.envelope.msg_id, beta.gid("worker"), parsed.leaf)
    assert summarise(beta.receive(signed_query(Kind.RECALL, alpha, beta, key))) == [
        "load",
        "ack",
        "record recalled",
        "publish OUTCOME alpha recalled",
    ]
    assert summarise(beta.receive(parsed)) == ["ack"]
    assert beta.injected == []


@pytest.mark.parametrize(
    ("has_arrived", "expected"), [(False, "failed(recipient-gone)"), (True, "injected(session-ended)")]
)
def test_query_settles_a_message_whose_recipient_was_removed_while_its_host_was_offline(has_arrived, expected):
    world, alpha, beta = pair()
    msg_id = alpha.send("worker@beta")
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    if has_arrived:
        world.route(alpha, publish)
        beta.inject(msg_id, "worker")
    row = alpha.sent(msg_id)
    beta.run(DetachRequested(beta.call(), beta.gid("worker"), forget=True))
    beta.start()
    beta.open()
    beta.pop_publishes()
    beta.receive(signed_query(Kind.QUERY, alpha, beta, (*row.key, row.leaf)))
    world.settle()
    assert alpha.sent_state(msg_id) == expected


def test_message_recalled_during_its_store_lookup_is_not_delivered() -> None:
    """The inbox consumer read the store before the recall marker was written."""
    _, alpha, beta = pair()
    parsed = signed_send(alpha, "lead", beta.gid("worker"))
    stale = beta.arrival(parsed)
    beta.receive(signed_query(Kind.RECALL, alpha, beta, (parsed.envelope.msg_id, beta.gid("worker"), parsed.leaf)))
    assert summarise(beta.run(stale)) == ["ack"]


def test_recall_racing_with_arrival_recalls_message() -> None:
    """The message arrives between the start and the end of the recall's store read."""
    _, alpha, beta = pair()
    parsed = signed_send(alpha, "lead", beta.gid("worker"))
    recall = beta.arrival(
        signed_query(Kind.RECALL, alpha, beta, (parsed.envelope.msg_id, beta.gid("worker"), parsed.leaf))
    )
    load = load_of(beta, recall)
    beta.receive(parsed)
    assert summarise(beta.run(Loaded(load.load_id, (None,), ()))) == [
        "record recalled",
        "publish OUTCOME alpha recalled",
    ]
    assert summarise(beta.ready(parsed.envelope.msg_id, "worker")) == []


def test_query_racing_with_arrival_returns_current_state() -> None:
    _, alpha, beta = pair()
    parsed = signed_send(alpha, "lead", beta.gid("worker"))
    query = signed_query(Kind.QUERY, alpha, beta, (parsed.envelope.msg_id, beta.gid("worker"), parsed.leaf))
    load = load_of(beta, beta.arrival(query))
    beta.receive(parsed)
    assert summarise(beta.run(Loaded(load.load_id, (None,), ()))) == ["publish OUTCOME alpha waiting"]


def test_queued_message_is_recalled_and_not_injected() -> None:
    world, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    actions = alpha.cancel(msg_id)
    assert summarise(actions) == ["sent confirmed recalling", "publish RECALL beta", "resolve confirmed"]
    world.settle()
    assert (beta.state(msg_id, "worker"), alpha.sent_state(msg_id)) == ("recalled", "recalled")
    assert summarise(beta.ready(msg_id, "worker")) == []


def test_held_message_that_was_never_offered_is_recalled() -> None:
    world, alpha, beta = pair()
    msg_id = beta.send("lead@alpha", sender="worker")
    world.settle()
    beta.cancel(msg_id)
    world.settle()
    assert beta.sent_state(msg_id) == "recalled"
    assert alpha.pull("lead") == Offered((), 0)
    assert beta.journal == []


def test_previously_offered_message_is_unconfirmed_instead_of_recalled() -> None:
    world, alpha, beta = pair()
    msg_id = beta.send("lead@alpha", sender="worker")
    world.settle()
    alpha.pull("lead")
    alpha.wait(121)
    world.settle()
    beta.cancel(msg_id)
    world.settle()
    assert (alpha.state(msg_id, "lead"), beta.sent_state(msg_id)) == ("unconfirmed(offered)", "unconfirmed(offered)")


def test_recall_during_injection_returns_current_state() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    beta.ready(msg_id, "worker")
    row = beta.row(msg_id, "worker")
    recall = signed_query(Kind.RECALL, alpha, beta, (row.msg_id, row.gid, row.leaf))
    assert summarise(beta.receive(recall)) == ["publish OUTCOME alpha injecting", "ack"]
    beta.finish_write(msg_id, "worker")
    assert summarise(beta.receive(signed_query(Kind.RECALL, alpha, beta, (row.msg_id, row.gid, row.leaf)))) == [
        "publish OUTCOME alpha injected",
        "ack",
    ]


def test_request_with_wrong_host_or_leaf_is_answered_absent() -> None:
    world = World("alpha", "beta", "gamma")
    world.open()
    alpha, beta, gamma = world.hosts
    msg_id, _ = send_task(alpha, beta)
    row = beta.row(msg_id, "worker")
    for kind in (Kind.RECALL, Kind.QUERY):
        actions = summarise(beta.receive(signed_query(kind, gamma, beta, (row.msg_id, row.gid, row.leaf))))
        assert actions == ["publish OUTCOME gamma absent", "ack"]
        other_leaf = summarise(beta.receive(signed_query(kind, alpha, beta, (row.msg_id, row.gid, OTHER_LEAF))))
        assert other_leaf == ["publish OUTCOME alpha absent", "ack"]
    assert beta.state(msg_id, "worker") == "waiting"


@pytest.mark.parametrize("has_correct_leaf", [False, True])
def test_recall_from_another_host_does_not_block_delivery(has_correct_leaf: bool) -> None:
    world = World("alpha", "beta", "gamma")
    world.open()
    alpha, beta, gamma = world.hosts
    parsed = signed_send(alpha, "lead", beta.gid("worker"))
    msg_id, gid = parsed.envelope.msg_id, beta.gid("worker")
    beta.receive(signed_query(Kind.RECALL, gamma, beta, (msg_id, gid, parsed.leaf if has_correct_leaf else OTHER_LEAF)))
    assert beta.ledger[msg_id, gid].from_host == "gamma"
    assert known_leaf(beta.ledger[msg_id, gid], alpha.name, bytes(32)) is None
    beta.ledger.pop((msg_id, gid))  # the consumer treats such a row as absent
    assert summarise(beta.receive(parsed)) == ["commit waiting", "ack", "reserve"]
    recall = signed_query(Kind.RECALL, alpha, beta, (msg_id, gid, parsed.leaf))
    assert summarise(beta.receive(recall)) == ["record recalled", "publish OUTCOME alpha recalled", "ack"]


def test_earlier_recall_from_another_host_does_not_affect_recall() -> None:
    world = World("alpha", "beta", "gamma")
    world.open()
    alpha, beta, gamma = world.hosts
    parsed = signed_send(alpha, "lead", beta.gid("worker"))
    msg_id, gid = parsed.envelope.msg_id, beta.gid("worker")
    beta.receive(signed_query(Kind.RECALL, gamma, beta, (msg_id, gid, OTHER_LEAF)))
    beta.receive(signed_query(Kind.RECALL, alpha, beta, (msg_id, gid, parsed.leaf)))
    assert (beta.ledger[msg_id, gid].from_host, beta.ledger[msg_id, gid].leaf) == ("alpha", parsed.leaf)
    assert summarise(beta.receive(parsed)) == ["ack"]


@pytest.mark.parametrize("has_correct_leaf", [False, True])
def test_later_recall_from_another_host_does_not_undo_recall(has_correct_leaf: bool) -> None:
    world = World("alpha", "beta", "gamma")
    world.open()
    alpha, beta, gamma = world.hosts
    parsed = signed_send(alpha, "lead", beta.gid("worker"))
    key = (parsed.envelope.msg_id, beta.gid("worker"))
    recall = signed_query(Kind.RECALL, alpha, beta, (*key, parsed.leaf))
    assert summarise(beta.receive(recall))[-1] == "publish OUTCOME alpha recalled"
    beta.receive(signed_query(Kind.RECALL, gamma, beta, (*key, parsed.leaf if has_correct_leaf else OTHER_LEAF)))
    for kind in (Kind.QUERY, Kind.RECALL):
        request = signed_query(kind, alpha, beta, (*key, parsed.leaf))
        assert summarise(beta.receive(request)) == ["publish OUTCOME alpha recalled", "ack"]
    assert summarise(beta.receive(parsed)) == ["ack"]
    beta.start()
    beta.open()
    assert summarise(beta.receive(parsed)) == ["ack"]


def test_recalled_message_is_invisible_to_other_hosts() -> None:
    world = World("alpha", "beta", "gamma")
    world.open()
    alpha, beta, gamma = world.hosts
    busy, _ = send_task(alpha, beta)
    beta.ready(busy, "worker")
    parsed = signed_send(alpha, "lead", beta.gid("worker"))
    beta.receive(parsed)
    key = (parsed.envelope.msg_id, beta.gid("worker"))
    beta.receive(signed_query(Kind.RECALL, alpha, beta, (*key, parsed.leaf)))
    recall = signed_query(Kind.RECALL, gamma, beta, (*key, parsed.leaf))
    assert summarise(beta.receive(recall)) == ["publish OUTCOME gamma absent", "ack"]
    assert summarise(beta.receive(parsed)) == ["ack"]


def test_recall_marker_lifetime_is_capped() -> None:
    _, alpha, beta = pair()
    parsed = signed_send(alpha, "lead", beta.gid("worker"))
    beta.receive(signed_query(Kind.RECALL, alpha, beta, (parsed.envelope.msg_id, beta.gid("worker"), parsed.leaf)))
    row = beta.row(parsed.envelope.msg_id, "worker")
    assert row.expires_at <= beta.clock.wall + 14 * 86_400_000


def flood(sender: Host, to: Host) -> None:
    """Recall non-existent messages until `sender` exceeds its recall limit."""
    for _ in range(RECALL_RATE.burst // MAX_RECEIPTS_PER_BATCH + 1):
        items = [(sender.new_id(), to.gid("worker"), OTHER_LEAF) for _ in range(MAX_RECEIPTS_PER_BATCH)]
        to.receive(signed_query(Kind.RECALL, sender, to, *items))


def test_recall_markers_are_limited_per_host_and_excess_is_answered_absent() -> None:
    world = World("alpha", "beta", "gamma")
    world.open()
    alpha, beta, gamma = world.hosts
    arrived, _ = send_task(alpha, beta)
    flood(alpha, beta)
    assert len(beta.ledger) == RECALL_RATE.burst + 1
    late = signed_send(alpha, "lead", beta.gid("worker"))
    request = signed_query(Kind.RECALL, alpha, beta, (late.envelope.msg_id, beta.gid("worker"), late.leaf))
    assert summarise(beta.receive(request)) == [
        "load",
        "ack",
        "note recall recall-limit",
        "publish OUTCOME alpha absent(recall-limit)",
    ]
    assert summarise(beta.receive(late))[:2] == ["commit waiting", "ack"]
    row = beta.row(arrived, "worker")
    assert summarise(beta.receive(signed_query(Kind.RECALL, alpha, beta, (*row.key, row.leaf))))[-2:] == [
        "publish OUTCOME alpha recalled",
        "ack",
    ]  # a message that has arrived needs no marker
    other = (gamma.new_id(), beta.gid("worker"), OTHER_LEAF)
    assert "record recalled" in summarise(beta.receive(signed_query(Kind.RECALL, gamma, beta, other)))


def test_recall_over_limit_is_reported_and_succeeds_later() -> None:
    world, alpha, beta = pair()
    flood(alpha, beta)
    msg_id = alpha.send("worker@beta")
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.settle_publish(publish)  # the message stays queued at the broker
    alpha.cancel(msg_id)
    before = sent_status_text(alpha.sent(msg_id), "worker@beta", alpha.gateway, alpha.clock.now.wall)
    world.settle()
    row = alpha.sent(msg_id)
    assert (alpha.sent_state(msg_id), alpha.gateway.outbox.progress_note(row.key)) == ("confirmed", "recall-limit")
    assert sent_status_text(row, "worker@beta", alpha.gateway, alpha.clock.now.wall) != before
    alpha.wait(RECALL_RATE.interval_ms / 1000)
    world.settle()
    assert alpha.sent_state(msg_id) == "recalled"
    assert summarise(beta.receive(alpha.signed(publish))) == ["ack"]


def test_query_returns_current_state_without_changing_it() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    row = beta.row(msg_id, "worker")
    item = (row.msg_id, row.gid, row.leaf)
    assert summarise(beta.receive(signed_query(Kind.QUERY, alpha, beta, item))) == [
        "publish OUTCOME alpha waiting",
        "ack",
    ]
    beta.inject(msg_id, "worker")
    assert summarise(beta.receive(signed_query(Kind.QUERY, alpha, beta, item)))[0] == "publish OUTCOME alpha injected"


def test_query_for_unknown_message_is_answered_absent() -> None:
    _, alpha, beta = pair()
    item = (alpha.new_id(), beta.gid("worker"), OTHER_LEAF)
    assert summarise(beta.receive(signed_query(Kind.QUERY, alpha, beta, item))) == [
        "load",
        "ack",
        "publish OUTCOME alpha absent",
    ]


def test_message_older_than_store_is_ledger_lost_and_never_reported_as_recalled() -> None:
    _, alpha, beta = pair()
    item = (alpha.new_id(), beta.gid("worker"), OTHER_LEAF)
    beta.clock.advance(5)
    beta.store_created_at = beta.clock.now.wall
    beta.start()
    beta.open()
    answer = "publish OUTCOME alpha unconfirmed(ledger-lost)"
    for kind, marker in ((Kind.QUERY, []), (Kind.RECALL, ["record recalled"])):
        assert summarise(beta.receive(signed_query(kind, alpha, beta, item))) == ["load", "ack", *marker, answer]
    for kind in (Kind.QUERY, Kind.RECALL):
        assert answer in summarise(beta.receive(signed_query(kind, alpha, beta, item)))


def test_recall_may_list_a_message_twice() -> None:
    _, alpha, beta = pair()
    item = (alpha.new_id(), beta.gid("worker"), OTHER_LEAF)
    actions = summarise(beta.receive(signed_query(Kind.RECALL, alpha, beta, item, item)))
    assert actions == ["load", "ack", "record recalled", "publish OUTCOME alpha recalled recalled"]


def test_failed_store_read_drops_request_and_ends_session() -> None:
    _, alpha, beta = pair()
    recall = beta.arrival(signed_query(Kind.RECALL, alpha, beta, (alpha.new_id(), beta.gid("worker"), OTHER_LEAF)))
    load = load_of(beta, recall)
    assert summarise(beta.run(LoadFailed(load.load_id, "io"))) == ["endsession"]
    assert summarise(beta.run(Loaded(load.load_id, (None,), ()))) == []
