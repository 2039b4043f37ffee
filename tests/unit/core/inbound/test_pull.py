"""Pull clients receive each message at least once, and possible redeliveries are marked."""

from fleettrio.core.inbound.pull import FETCHING_S
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import Offered, WaitResult
from fleettrio.core.model.requests import AttachRequested, DetachRequested
from fleettrio.core.model.settings import InboxLimits
from fleettrio.ids import MsgId
from tests.support.core.builders import Host, World, agent, pair, summarise
from tests.support.core.messages import send_task


def queue_reply(world: World, alpha: Host, beta: Host) -> tuple[MsgId, MsgId]:
    """Queue a reply for the lead on alpha. Return the ids of the original message and the reply."""
    sent = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.inject(sent, "worker")
    world.settle()
    reply = beta.reply(sent, "worker")
    world.settle()
    return sent, reply


def test_message_queued_for_pull_client_is_reported_as_held() -> None:
    world, alpha, beta = pair()
    _, reply = queue_reply(world, alpha, beta)
    assert alpha.state(reply, "lead") == "waiting"
    assert beta.sent_state(reply) == "held"


def test_offer_is_recorded_before_result_and_drained_on_acknowledgement() -> None:
    world, alpha, beta = pair()
    _, reply = queue_reply(world, alpha, beta)
    offered = alpha.pull("lead")
    assert summarise(alpha.last) == ["record offered", "resolve offered 1"]
    assert isinstance(offered, Offered)
    assert summarise(alpha.confirm(offered.cursor)) == [
        "record drained owed",
        "resolve",
        "publish OUTCOME beta drained",
    ]
    world.settle()
    assert beta.sent_state(reply) == "drained"
    assert summarise(alpha.confirm(offered.cursor)) == ["resolve"]


def test_unacknowledged_offer_is_repeated_after_two_minutes() -> None:
    world, alpha, beta = pair()
    _, reply = queue_reply(world, alpha, beta)
    alpha.pull("lead")
    assert "record waiting repeat" in summarise(alpha.wait(121))
    alpha.pull("lead", "other")
    assert summarise(alpha.last) == ["record offered repeat", "resolve offered 1"]
    assert alpha.row(reply, "lead").repeat


def test_offer_to_disconnected_client_moves_to_waiting_client() -> None:
    world, alpha, beta = pair()
    queue_reply(world, alpha, beta)
    alpha.pull("lead", "first")
    assert alpha.pull("lead", "second", wait=True) is None
    assert summarise(alpha.run(ask.CallEnded(None, "first", gone=True))) == [
        "record waiting repeat",
        "record offered repeat",
        "resolve offered 1",
    ]


def test_reply_acknowledges_offer() -> None:
    world, alpha, beta = pair()
    for pause_s in (0, 121):
        sent = beta.send("lead@alpha", sender="worker")
        world.settle()
        alpha.pull("lead", str(pause_s))
        alpha.wait(pause_s)
        alpha.reply(sent, "lead", f"after {pause_s} s".encode())
        world.settle()
        assert alpha.state(sent, "lead") == "drained"
    assert alpha.pull("lead", "later", wait=True) is None


def test_reply_on_the_same_host_stores_the_outcome_of_its_request() -> None:
    _, alpha, _ = pair()
    sent = alpha.send("lead", sender="human")
    alpha.pull("lead")
    reply = alpha.reply(sent, "lead")
    assert (alpha.sent(sent).state, alpha.sent(sent).answered_by) == ("drained", reply)


def test_cancelled_calls_offer_is_requeued_and_not_drained_by_later_cursor() -> None:
    world, alpha, beta = pair()
    _, lost = queue_reply(world, alpha, beta)
    alpha.pull("lead")
    assert summarise(alpha.run(ask.CallEnded(alpha.last_call, "s", gone=False))) == ["record waiting"]
    later = beta.send("lead@alpha", sender="worker")
    world.settle()
    assert alpha.drain("lead") == [lost, later]
    assert not alpha.row(lost, "lead").repeat


def test_reply_is_requeued_when_its_call_is_cancelled() -> None:
    world, alpha, beta = pair()
    sent = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.inject(sent, "worker")
    call = alpha.await_answer(sent, "lead")
    reply = beta.reply(sent, "worker")
    world.settle()
    assert isinstance(alpha.results[call], WaitResult)
    alpha.run(ask.CallEnded(call, "s", gone=False))
    assert alpha.drain("lead") == [reply]


def test_only_receiving_session_can_acknowledge() -> None:
    world, alpha, beta = pair()
    _, reply = queue_reply(world, alpha, beta)
    offered = alpha.pull("lead", "mine")
    assert isinstance(offered, Offered)
    assert summarise(alpha.confirm(offered.cursor, "another")) == ["resolve"]
    assert alpha.state(reply, "lead") == "offered"


def test_expired_offer_becomes_unconfirmed_when_lease_ends() -> None:
    world, alpha, beta = pair()
    msg_id = beta.send("lead@alpha", sender="worker", expires_in_ms=60_000)
    world.settle()
    alpha.pull("lead")
    assert alpha.state(msg_id, "lead") == "offered"
    alpha.wait(70)
    assert alpha.state(msg_id, "lead") == "offered"
    alpha.wait(60)
    assert alpha.state(msg_id, "lead") == "unconfirmed(offered)"
    world.settle()
    assert beta.sent_state(msg_id) == "unconfirmed(offered)"


def test_requeued_offer_becomes_unconfirmed_on_expiry() -> None:
    world, alpha, beta = pair()
    msg_id = beta.send("lead@alpha", sender="worker", expires_in_ms=300_000)
    world.settle()
    alpha.pull("lead")
    alpha.wait(301)
    world.settle()
    assert (alpha.state(msg_id, "lead"), beta.sent_state(msg_id)) == ("unconfirmed(offered)", "unconfirmed(offered)")


def test_message_expires_if_never_pulled() -> None:
    world, alpha, beta = pair()
    msg_id = beta.send("lead@alpha", sender="worker", expires_in_ms=60_000)
    world.settle()
    alpha.clock.shift_wall(61)
    assert alpha.pull("lead") == Offered((), 0)
    assert alpha.state(msg_id, "lead") == "expired"


def test_recalled_offer_is_drained_if_acknowledged_and_otherwise_unconfirmed() -> None:
    world, alpha, beta = pair()
    first = beta.send("lead@alpha", sender="worker")
    world.settle()
    offered = alpha.pull("lead")
    assert isinstance(offered, Offered)
    beta.cancel(first)
    world.settle()
    assert (alpha.state(first, "lead"), beta.sent_state(first)) == ("offered", "held")
    alpha.confirm(offered.cursor)
    world.settle()
    assert beta.sent_state(first) == "drained"
    second = beta.send("lead@alpha", sender="worker")
    world.settle()
    alpha.pull("lead")
    beta.cancel(second)
    world.settle()
    alpha.wait(121)
    world.settle()
    assert beta.sent_state(second) == "unconfirmed(offered)"


def test_pull_filters_by_sender() -> None:
    world, alpha, beta = pair()
    beta.send("lead@alpha", sender="human")
    wanted = beta.send("lead@alpha", sender="worker")
    world.settle()
    offered = alpha.pull("lead", sender=beta.gid("worker"))
    assert isinstance(offered, Offered)
    assert [msg_id for msg_id, _ in offered.keys] == [wanted]


def test_blocking_pull_receives_message_in_arrival_batch() -> None:
    world, alpha, beta = pair()
    assert alpha.pull("lead", wait=True) is None
    beta.send("lead@alpha", sender="worker")
    (publish,) = beta.pop_publishes()
    beta.write_publish(publish)
    assert summarise(alpha.receive(beta.signed(publish))) == [
        "commit waiting",
        "record offered owed",
        "ack",
        "resolve offered 1",
    ]
    world.settle()


def test_reply_resolves_waiting_call() -> None:
    world, alpha, beta = pair()
    sent = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.inject(sent, "worker")
    world.settle()
    call = alpha.await_answer(sent, "lead")
    reply = beta.reply(sent, "worker")
    world.settle()
    result = alpha.results[call]
    assert isinstance(result, WaitResult)
    assert [msg_id for msg_id, _ in result.answers] == [reply]
    assert [row.answered_by for row in result.rows] == [reply]
    alpha.confirm(result.cursor)
    world.settle()
    assert beta.sent_state(reply) == "drained"


def test_queued_reply_resolves_wait_immediately() -> None:
    world, alpha, beta = pair()
    sent, reply = queue_reply(world, alpha, beta)
    result = alpha.results[alpha.await_answer(sent, "lead")]
    assert isinstance(result, WaitResult)
    assert [msg_id for msg_id, _ in result.answers] == [reply]


def test_waiting_push_agent_receives_reply_in_call_instead_of_pane() -> None:
    world, alpha, beta = pair()
    alpha.run(AttachRequested(alpha.call(), agent("boss", "alpha")))
    world.settle()
    sent = alpha.send("worker@beta", sender="boss")
    world.settle()
    beta.inject(sent, "worker")
    world.settle()
    call = alpha.await_answer(sent, "boss")
    reply = beta.reply(sent, "worker")
    world.settle()
    assert isinstance(alpha.results[call], WaitResult)
    assert alpha.state(reply, "boss") == "offered"
    alpha.run(ask.CallEnded(None, "s", gone=True))
    assert alpha.gateway.components.inbox.push_delivery._agents[alpha.gid("boss")].in_flight == (
        reply,
        alpha.gid("boss"),
    )


def test_reply_from_another_entity_does_not_count_as_answer() -> None:
    world, alpha, beta = pair()
    sent = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.inject(sent, "worker")
    call = alpha.await_answer(sent, "lead")
    forged = beta.row(sent, "worker")
    beta.run(
        ask.ReplyRequested(
            call=beta.call(), sender=beta.gid("human"), original=forged, body=b"mine", msg_id=beta.new_id()
        )
    )
    world.settle()
    assert call not in alpha.results
    assert alpha.sent(sent).answered_by is None


def test_wait_until_delivered_ends_with_receipt() -> None:
    world, alpha, beta = pair()
    sent = alpha.send("worker@beta")
    world.settle()
    call = alpha.await_answer(sent, until="delivered")
    assert call not in alpha.results
    beta.inject(sent, "worker")
    world.settle()
    result = alpha.results[call]
    assert isinstance(result, WaitResult)
    assert [str(row.state) for row in result.rows] == ["injected"]


def test_reply_stays_queued_after_wait_is_cancelled() -> None:
    world, alpha, beta = pair()
    sent = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.inject(sent, "worker")
    call = alpha.await_answer(sent, "lead")
    alpha.run(ask.CallEnded(call, "s", gone=False))
    reply = beta.reply(sent, "worker")
    world.settle()
    assert call not in alpha.results
    assert alpha.drain("lead") == [reply]


def test_timeout_ends_open_wait_but_not_resolved_one() -> None:
    world, alpha, beta = pair()
    sent = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.inject(sent, "worker")
    early, late = alpha.await_answer(sent, "lead"), alpha.await_answer(sent, "lead")
    assert alpha.run(ask.CallTimedOut(early, "s")) == [do.Resolve(early, None)]
    reply = beta.reply(sent, "worker")
    world.settle()
    assert alpha.run(ask.CallTimedOut(late, "s")) == []
    result = alpha.results[late]
    assert isinstance(result, WaitResult)
    assert [msg_id for msg_id, _ in result.answers] == [reply]


def test_full_inbox_pauses_consumer_until_below_four_fifths() -> None:
    world, alpha, beta = pair(limits=InboxLimits(messages=5))
    actions: list[do.Action] = []
    for _ in range(5):
        _, actions = send_task(beta, alpha, "lead@alpha", sender="worker")
    assert "pause inbox" in summarise(actions)
    assert alpha.gateway.roster.entities[alpha.gid("lead")].full
    offered = alpha.pull("lead")
    assert isinstance(offered, Offered)
    assert summarise(alpha.confirm(offered.cursor)).count("open inbox") == 1
    assert not alpha.gateway.roster.entities[alpha.gid("lead")].full
    world.settle()


def test_full_inbox_resumes_when_recalled_offers_lose_their_client() -> None:
    world, alpha, beta = pair(limits=InboxLimits(messages=2))
    ids = [send_task(beta, alpha, "lead@alpha", sender="worker")[0] for _ in range(2)]
    alpha.pull("lead", session="dead")
    for msg_id in ids:
        beta.cancel(msg_id)
        world.settle()
    assert summarise(alpha.run(ask.CallEnded(None, "dead", gone=True))).count("open inbox") == 1
    assert [alpha.state(msg_id, "lead") for msg_id in ids] == ["unconfirmed(offered)"] * 2


def test_an_inbox_that_was_full_is_still_full_after_a_restart() -> None:
    _, alpha, beta = pair(limits=InboxLimits(messages=2))
    for _ in range(2):
        send_task(beta, alpha, "lead@alpha", sender="worker")
    alpha.start()
    assert summarise(alpha.open()).count("open inbox") == 2  # only the operator's and the gateway's


def test_local_send_to_full_inbox_fails_and_can_be_retried() -> None:
    _, alpha, _ = pair(limits=InboxLimits(messages=1))
    first = alpha.send("lead", sender="human")
    second = alpha.send("lead", sender="human", body=b"more")
    assert summarise(alpha.last) == ["sent failed(inbox-full)", "resolve failed(inbox-full)"]
    assert alpha.drain("lead") == [first]
    actions = alpha.run(ask.RetryRequested(alpha.call(), alpha.sent(second), b"more"))
    assert summarise(actions) == ["sent confirmed", "commit waiting", "sent held", "resolve held", "pause inbox"]
    assert alpha.drain("lead") == [second]


def test_local_send_and_reply_need_no_broker() -> None:
    world = World("alpha", standalone=True)
    (alpha,) = world.hosts
    sent = alpha.send("lead")
    assert summarise(alpha.last) == ["sent confirmed", "commit waiting", "sent held", "resolve held"]
    assert alpha.drain("lead") == [sent]
    assert alpha.sent_state(sent) == "drained"
    call = alpha.await_answer(sent)
    alpha.reply(sent, "lead")
    assert isinstance(alpha.results[call], WaitResult)
    assert alpha.sent(sent).answered_by
    assert alpha.out == []


def test_forgetting_agent_finishes_queued_and_offered_messages() -> None:
    world, alpha, beta = pair()
    offered = beta.send("lead@alpha", sender="worker")
    world.settle()
    alpha.pull("lead")
    waiting = beta.send("lead@alpha", sender="worker")
    world.settle()
    actions = summarise(alpha.run(DetachRequested(alpha.call(), alpha.gid("lead"), forget=True)))
    assert actions[:3] == ["record failed(recipient-gone) owed", "record unconfirmed(offered) owed", "drop agent"]
    assert "close inbox" in actions
    world.settle()
    assert beta.sent_state(waiting) == "failed(recipient-gone)"
    assert beta.sent_state(offered) == "unconfirmed(offered)"
    late = alpha.wait(200)
    assert [action for action in summarise(late) if action.startswith("record")] == []


def test_full_inbox_resumes_when_its_messages_expire() -> None:
    world, alpha, beta = pair(limits=InboxLimits(messages=2))
    beta.run(ev.AgentSeen(beta.gid("worker"), "away"))
    for _ in range(2):
        for sender, to in ((beta, alpha), (alpha, beta)):
            sender.pop_publishes()
            send_task(sender, to, "lead@alpha" if to is alpha else "worker@beta", expires_in_ms=1_000)
    assert alpha.gateway.ledger.is_full(alpha.gid("lead"))
    assert beta.gateway.ledger.is_full(beta.gid("worker"))
    world.clock.advance(2)  # a pull or a returning agent can come before the expiry timer
    alpha.pull("lead")
    assert "open inbox" in summarise(alpha.last)
    assert "open inbox" in summarise(beta.run(ev.AgentSeen(beta.gid("worker"), "idle")))


def test_batch_is_offered_together_and_remainder_shares_one_receipt() -> None:
    world, alpha, beta = pair()
    alpha.run(ask.PullRequested(alpha.call(), "s", alpha.gid("lead"), 2, True, None))
    sent, actions = send_batch(alpha, beta, 4)
    assert summarise(actions)[-5:] == ["ack"] * 4 + ["resolve offered 2"]
    (offered,) = alpha.results.values()
    assert isinstance(offered, Offered)
    assert [msg_id for msg_id, _ in offered.keys] == sent[:2]
    assert summarise(alpha.wait(FETCHING_S)) == ["publish OUTCOME beta held held"]
    world.settle()
    assert [beta.sent_state(msg_id) for msg_id in sent] == ["confirmed", "confirmed", "held", "held"]


def test_promptly_fetched_messages_skip_held_receipt() -> None:
    world, alpha, beta = pair()
    send_batch(alpha, beta, 1)
    world.settle()
    alpha.drain("lead")
    world.settle()
    sent, actions = send_batch(alpha, beta, 2)
    assert summarise(actions)[-2:] == ["ack", "ack"]
    assert alpha.drain("lead") == sent
    assert summarise(alpha.wait(2 * FETCHING_S)) == []
    assert [summarise([publish]) for publish in alpha.out] == [["publish OUTCOME beta drained drained"]]
    world.settle()
    assert [beta.sent_state(msg_id) for msg_id in sent] == ["drained", "drained"]


def test_held_receipt_is_sent_if_client_does_not_return() -> None:
    world, alpha, beta = pair()
    send_batch(alpha, beta, 1)
    alpha.drain("lead")
    world.settle()
    sent, _ = send_batch(alpha, beta, 2)
    alpha.pull("lead")
    alpha.run(ask.CallEnded(None, "s", gone=True))
    world.settle()
    assert [beta.sent_state(msg_id) for msg_id in sent] == ["held", "held"]


def send_batch(alpha: Host, beta: Host, count: int) -> tuple[list[MsgId], list[do.Action]]:
    """Send `count` messages from the worker to the lead in one batch. Return their ids and alpha's actions."""
    sent = [beta.send("lead@alpha", sender="worker") for _ in range(count)]
    published = beta.pop_publishes()
    for publish in published:
        beta.write_publish(publish)
        beta.settle_publish(publish)
    return sent, alpha.run(*(alpha.arrival(beta.signed(publish)) for publish in published))
