"""ASK and ANSWER between two hosts. Every question must reach a definite outcome on both."""

import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import Accepted, WaitResult
from fleettrio.core.model.requests import AttachRequested
from fleettrio.core.model.settings import InboxLimits
from fleettrio.ids import MsgId
from fleettrio.wire.bodies import Outcome
from fleettrio.wire.envelope import Kind
from tests.support.core.asks import (
    advance_with_heartbeats,
    answer_ids,
    pulled_ids,
    send_answer,
    send_question,
    signed_ask_receipt,
    start_listening,
    time_out_poll,
    wait_for_answer,
)
from tests.support.core.builders import Host, World, agent, pair, summarise


def open_question(world: World, alpha: Host, beta: Host) -> tuple[ask.CallId, MsgId]:
    """Deliver the worker's question to the listening lead. Return the worker's waiting call and the question's id."""
    pull = start_listening(alpha)
    question = send_question(beta)
    world.settle()
    call = wait_for_answer(beta, question)
    assert pulled_ids(alpha, pull) == [question]
    return call, question


def test_question_without_listener_fails_immediately() -> None:
    world, alpha, beta = pair()
    question = send_question(beta)
    world.settle()
    assert beta.sent_state(question) == "failed(no-waiter)"
    assert alpha.state(question, "lead") == "failed(no-waiter)"
    assert alpha.drain("lead") == []


def test_no_waiter_receipt_is_resent_until_confirmed() -> None:
    _world, alpha, beta = pair()
    send_question(beta)
    (publish,) = beta.pop_publishes()
    beta.write_publish(publish)
    beta.settle_publish(publish)
    assert summarise(alpha.receive(beta.signed(publish))) == [
        "commit waiting",
        "record failed(no-waiter) owed",
        "ack",
        "publish NO_WAITER beta",
    ]
    alpha.pop_publishes()  # lost with the link
    alpha.run(ev.SessionClosed(1, "gone"))
    assert "publish NO_WAITER beta" in summarise(alpha.open())


def test_waiting_pull_gets_question_and_asking_call_gets_answer() -> None:
    world, alpha, beta = pair()
    pull = start_listening(alpha)
    question = send_question(beta)
    world.settle()
    assert pulled_ids(alpha, pull) == [question]
    assert beta.sent_state(question) == "held"
    call = wait_for_answer(beta, question)
    reply, _ = send_answer(alpha, question)
    assert alpha.state(question, "lead") == "drained"
    world.settle()
    assert answer_ids(beta, call) == [reply]
    assert beta.sent(question).answered_by == reply
    assert not beta.injected
    result = beta.results[call]
    assert isinstance(result, WaitResult)
    beta.confirm(result.cursor, "asker")
    world.settle()
    assert (beta.state(reply, "worker"), alpha.sent_state(reply)) == ("drained", "drained")


def test_sender_waiting_for_reply_gets_question_then_reply() -> None:
    world, alpha, beta = pair()
    task = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.inject(task, "worker")
    world.settle()
    call = alpha.await_answer(task, "lead")
    question = send_question(beta)
    world.settle()
    result = alpha.results[call]
    assert isinstance(result, WaitResult)
    assert ([key[0] for key in result.questions], result.answers) == ([question], ())
    alpha.confirm(result.cursor)
    next_call = alpha.await_answer(task, "lead")
    reply = beta.reply(task, "worker")
    world.settle()
    assert answer_ids(alpha, next_call) == [reply]
    assert alpha.state(question, "lead") == "offered", "a question stays offered until it is answered"


def test_question_between_polls_is_delivered_to_next_poll() -> None:
    world, alpha, beta = pair()
    task = alpha.send("worker@beta", sender="lead")
    world.settle()
    time_out_poll(alpha, "lead", alpha.await_answer(task, "lead"), "s")
    advance_with_heartbeats(world, 80)
    question = send_question(beta)
    world.settle()
    assert alpha.state(question, "lead") == "waiting"
    call = alpha.await_answer(task, "lead")
    result = alpha.results[call]
    assert isinstance(result, WaitResult)
    assert [key[0] for key in result.questions] == [question]


def test_client_stops_counting_as_listener_90_seconds_after_last_poll() -> None:
    world, alpha, beta = pair()
    time_out_poll(alpha, "lead", start_listening(alpha), "ear")
    advance_with_heartbeats(world, 60)
    question = send_question(beta)
    world.settle()
    assert alpha.state(question, "lead") == "waiting"
    alpha.wait(29)
    assert alpha.state(question, "lead") == "waiting"
    alpha.wait(2)
    world.settle()
    assert beta.sent_state(question) == "failed(no-waiter)"


def test_cancelled_call_is_not_a_listener() -> None:
    world, alpha, beta = pair()
    call = start_listening(alpha)
    alpha.run(ask.CallEnded(call, "ear", gone=False), ask.CallEnded(None, "ear", gone=True))
    question = send_question(beta)
    world.settle()
    assert beta.sent_state(question) == "failed(no-waiter)"


def test_pull_filtered_to_another_sender_is_not_a_listener() -> None:
    world, alpha, beta = pair()
    alpha.pull("lead", wait=True, sender=alpha.gid("human"))
    question = send_question(beta)
    world.settle()
    assert beta.sent_state(question) == "failed(no-waiter)"


def test_unacknowledged_question_is_redelivered_as_repeat() -> None:
    world, alpha, beta = pair()
    _, question = open_question(world, alpha, beta)
    alpha.run(ask.CallEnded(None, "ear", gone=True))
    assert alpha.state(question, "lead") == "waiting"
    assert pulled_ids(alpha, start_listening(alpha, session="other")) == [question]
    assert alpha.row(question, "lead").repeat


def test_pull_returns_questions_before_earlier_messages() -> None:
    world, alpha, beta = pair()
    time_out_poll(alpha, "lead", start_listening(alpha), "ear")
    first = beta.send("lead@alpha", sender="worker")
    question = send_question(beta)
    world.settle()
    assert pulled_ids(alpha, start_listening(alpha, session="other")) == [question, first]


def test_question_to_inbox_known_to_be_full_fails_at_sender() -> None:
    world, alpha, beta = pair(limits=InboxLimits(messages=2))
    for _ in range(2):
        beta.send("lead@alpha", sender="worker")
    world.settle()
    alpha.wait(2)
    world.settle()
    question = send_question(beta)
    assert summarise(beta.last) == ["sent failed(no-waiter)", "resolve failed(no-waiter)"]
    assert beta.sent(question).detail == "backlog"


def test_question_to_unannounced_full_inbox_fails_at_recipient() -> None:
    world, _alpha, beta = pair(limits=InboxLimits(messages=2))
    for _ in range(2):
        beta.send("lead@alpha", sender="worker")
    world.settle()
    question = send_question(beta)
    world.settle()
    assert (beta.sent_state(question), beta.sent(question).detail) == ("failed(no-waiter)", "backlog")


def test_inbox_that_a_question_has_filled_is_consumed_after_a_reconnection() -> None:
    world, alpha, beta = pair(limits=InboxLimits(messages=1))
    time_out_poll(alpha, "lead", start_listening(alpha), "ear")
    send_question(beta)
    world.settle()
    assert alpha.gateway.ledger.is_full(alpha.gid("lead"))
    alpha.run(ev.SessionClosed(1, "reset"))
    opened = [action.owner.gid for action in alpha.open() if isinstance(action, do.OpenInbox)]
    assert alpha.gid("lead") in opened


def test_first_answer_wins_and_second_is_too_late() -> None:
    world, alpha, beta = pair()
    call, question = open_question(world, alpha, beta)
    first, _ = send_answer(alpha, question)
    world.settle()
    second, _ = send_answer(alpha, question, body=b"no, 4712")
    world.settle()
    assert answer_ids(beta, call) == [first]
    assert (alpha.sent_state(second), beta.state(second, "worker")) == ("failed(too-late)", "failed(too-late)")
    assert not beta.deliveries
    alpha.await_answer(second, "lead", until="delivered")  # `fleettrio answer` reports the failure itself
    assert alpha.gateway.unreported_failures(alpha.gid("lead")) == []


def test_answer_between_polls_waits_for_next_poll_and_is_not_injected() -> None:
    world, alpha, beta = pair()
    call, question = open_question(world, alpha, beta)
    time_out_poll(beta, "worker", call, "asker")
    reply, _ = send_answer(alpha, question)
    world.settle()
    assert beta.state(reply, "worker") == "waiting"
    beta.run(ev.AgentSeen(beta.gid("worker"), "idle"))
    assert not beta.deliveries
    assert answer_ids(beta, wait_for_answer(beta, question)) == [reply]


def test_ask_is_abandoned_after_90_seconds_without_poll() -> None:
    world, alpha, beta = pair()
    call, question = open_question(world, alpha, beta)
    time_out_poll(beta, "worker", call, "asker")
    beta.wait(89)
    assert beta.sent_state(question) == "held"
    beta.wait(2)
    assert beta.sent_state(question) == "failed(abandoned)"
    assert beta.sent(question).owes == "abandoned"
    world.settle()
    assert alpha.state(question, "lead") == "recalled(abandoned)"
    assert beta.sent(question).owes == ""


def test_ask_is_abandoned_when_client_disconnects() -> None:
    world, alpha, beta = pair()
    call, question = open_question(world, alpha, beta)
    beta.run(ask.CallEnded(call, "asker", gone=False))
    beta.run(ask.CallEnded(None, "asker", gone=True))
    world.settle()
    assert beta.sent_state(question) == "failed(abandoned)"
    assert alpha.state(question, "lead") == "recalled(abandoned)"


def test_answer_to_abandoned_ask_is_too_late() -> None:
    world, alpha, beta = pair()
    call, question = open_question(world, alpha, beta)
    reply, _ = send_answer(alpha, question)
    beta.run(ask.CallEnded(call, "asker", gone=False), ask.CallEnded(None, "asker", gone=True))
    world.settle()
    assert (alpha.sent_state(reply), beta.state(reply, "worker")) == ("failed(too-late)", "failed(too-late)")
    assert not beta.deliveries


def test_answer_not_fetched_before_ask_ends_is_too_late() -> None:
    world, alpha, beta = pair()
    call, question = open_question(world, alpha, beta)
    time_out_poll(beta, "worker", call, "asker")
    reply, _ = send_answer(alpha, question)
    world.settle()
    beta.wait(91)
    world.settle()
    assert alpha.sent_state(reply) == "failed(too-late)"


def test_answer_is_unconfirmed_if_client_disconnects_before_acknowledging() -> None:
    world, alpha, beta = pair()
    call, question = open_question(world, alpha, beta)
    reply, _ = send_answer(alpha, question)
    world.settle()
    assert answer_ids(beta, call) == [reply]
    beta.run(ask.CallEnded(None, "asker", gone=True))
    world.settle()
    assert alpha.sent_state(reply) == "unconfirmed(offered)"


def test_asker_can_cancel_question() -> None:
    world, alpha, beta = pair()
    call, question = open_question(world, alpha, beta)
    beta.cancel(question)
    assert isinstance(beta.results[call], WaitResult)
    world.settle()
    assert alpha.state(question, "lead") == "recalled(abandoned)"
    _, answer_call = send_answer(alpha, question)
    failed = alpha.results[answer_call]
    assert isinstance(failed, do.Fail)
    assert failed.reason == "too-late"


def test_question_expires_independently_on_both_hosts() -> None:
    world, alpha, beta = pair()
    pull = start_listening(alpha)
    question = send_question(beta, expires_in_ms=60_000)
    world.settle()
    call = wait_for_answer(beta, question)
    alpha.wait(61)
    beta.expire()
    assert pulled_ids(alpha, pull) == [question]
    assert (beta.sent_state(question), alpha.state(question, "lead")) == ("expired", "expired")
    assert isinstance(beta.results[call], WaitResult)
    assert not [publish for publish in beta.out if publish.envelope.kind == Kind.ABANDONED]


@pytest.mark.parametrize("has_backlog", [False, True])
def test_question_that_expires_on_its_way_to_a_listener_ends_once(has_backlog: bool) -> None:
    _world, alpha, beta = pair()
    start_listening(alpha)
    if has_backlog:  # this message ends the listener's call when the question is offered to it
        beta.send("lead@alpha", sender="worker")
    question = send_question(beta, expires_in_ms=3_000)
    messages = [beta.signed(publish) for publish in beta.pop_publishes()]
    alpha.wait(4)
    alpha.run(*map(alpha.arrival, messages))
    (receipt,) = alpha.out
    assert alpha.state(question, "lead") == "expired"
    assert (question, "expired") in [(one.msg_id, one.state) for one in Outcome.from_bytes(receipt.body).fates]


def test_question_that_expires_during_a_store_failure_ends_when_the_store_recovers() -> None:
    world, alpha, beta = pair()
    start_listening(alpha)
    question = send_question(beta, expires_in_ms=20_000)
    world.settle()
    wait_for_answer(beta, question)
    beta.store_broken = True
    beta.wait(21)
    assert beta.sent_state(question) != "expired"
    beta.store_broken = False
    beta.run(ev.StoreRecovered())
    assert beta.sent_state(question) == "expired"


def test_answer_that_could_not_be_stored_counts_when_it_is_redelivered() -> None:
    world, alpha, beta = pair()
    start_listening(alpha)
    question = send_question(beta)
    world.settle()
    reply, _ = send_answer(alpha, question)
    (message,) = [alpha.signed(each) for each in alpha.pop_publishes() if each.envelope.msg_id == reply]
    beta.store_broken = True
    beta.receive(message)
    beta.store_broken = False
    beta.run(ev.StoreRecovered())
    beta.open()
    beta.receive(message)
    assert answer_ids(beta, wait_for_answer(beta, question)) == [reply]


def test_recipient_restart_fails_open_questions_as_no_waiter() -> None:
    world, alpha, beta = pair()
    _, question = open_question(world, alpha, beta)
    alpha.start()
    alpha.open()
    world.settle()
    assert (beta.sent_state(question), beta.sent(question).detail) == (
        "failed(no-waiter)",
        "restarted",
    )


def test_asker_restart_sends_abandoned_until_confirmed() -> None:
    world, alpha, beta = pair()
    _, question = open_question(world, alpha, beta)
    beta.start()
    assert beta.sent_state(question) == "failed(abandoned)"
    beta.start()
    assert "publish ABANDONED alpha" in summarise(beta.open())
    world.settle()
    assert alpha.state(question, "lead") == "recalled(abandoned)"
    beta.run(ev.SessionClosed(1, "gone"))
    assert "publish ABANDONED alpha" not in summarise(beta.open())


def test_question_lost_by_broker_fails() -> None:
    world, alpha, beta = pair()
    start_listening(alpha)
    question = send_question(beta)
    (publish,) = beta.pop_publishes()
    beta.write_publish(publish)
    beta.settle_publish(publish)
    call = wait_for_answer(beta, question)
    for host in (alpha, beta):
        host.run(ev.SessionClosed(1, "the broker went"))
    world.open()
    assert beta.sent_state(question) == "failed(lost-with-broker)"
    assert isinstance(beta.results[call], WaitResult)
    assert alpha.ledger[question, alpha.gid("lead")].reason == "abandoned", (
        "a tombstone suppresses the question if it arrives late"
    )


@pytest.mark.parametrize("lost", [Kind.QUERY, Kind.OUTCOME])
def test_lost_question_fails_even_if_first_reconciliation_is_lost(lost: Kind) -> None:
    world, alpha, beta = pair()
    start_listening(alpha)
    question = send_question(beta)
    (publish,) = beta.pop_publishes()
    beta.write_publish(publish)
    beta.settle_publish(publish)
    for host in (alpha, beta):
        host.run(ev.SessionClosed(1, "the broker went"))
    for host in (alpha, beta):
        host.open()
    dropped = []
    while any(host.out for host in world.hosts):
        for host in world.hosts:
            for publish in host.pop_publishes():
                if publish.envelope.kind == lost:
                    dropped.append(publish)
                else:
                    world.route(host, publish)
    assert dropped
    assert beta.sent_state(question) == "confirmed"
    beta.wait(6)
    world.settle()
    assert beta.sent_state(question) == "failed(lost-with-broker)"


def test_answer_lost_by_broker_fails_and_can_be_resent() -> None:
    world, alpha, beta = pair()
    call, question = open_question(world, alpha, beta)
    lost, _ = send_answer(alpha, question)
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    for host in (alpha, beta):
        host.run(ev.SessionClosed(1, "the broker went"))
    world.open()
    assert alpha.sent_state(lost) == "failed(lost-with-broker)"
    refusals, replay = beta.gateway.components.refusals, alpha.signed(publish)
    assert refusals.standing_refusal(alpha.sent(lost).key, replay, is_redelivered=False).reason == "blocked"
    reply, _ = send_answer(alpha, question)
    world.settle()
    assert answer_ids(beta, call) == [reply]


def test_received_question_survives_broker_outage() -> None:
    world, alpha, beta = pair()
    call, question = open_question(world, alpha, beta)
    for host in (alpha, beta):
        host.run(ev.SessionClosed(1, "the broker went"))
    world.open()
    reply, _ = send_answer(alpha, question)
    world.settle()
    assert answer_ids(beta, call) == [reply]


def test_invalid_or_undeliverable_question_fails_immediately() -> None:
    _world, _alpha, beta = pair()
    send_question(beta, to="nobody@alpha")
    assert summarise(beta.last) == ["fail 3 no-such-recipient"]
    send_question(beta, expires_in_ms=3_600_001)
    assert summarise(beta.last) == ["fail 2 lifetime"]
    beta.clock.advance(60)
    send_question(beta)
    assert summarise(beta.last) == ["fail 8 host-silent"]
    beta.run(ev.SessionClosed(1, "gone"))
    send_question(beta)
    assert summarise(beta.last) == ["fail 8 broker-unreachable"]
    assert not [row for row in beta.outbox.values() if row.kind == Kind.ASK]


def test_answer_is_injected_if_asker_has_no_call() -> None:
    world, alpha, beta = pair()
    start_listening(alpha)
    beta.run(ev.AgentSeen(beta.gid("worker"), "working"))
    question = send_question(beta, has_call=False)
    world.settle()
    reply, _ = send_answer(alpha, question)
    world.settle()
    assert beta.state(reply, "worker") == "waiting"
    beta.inject(reply, "worker")
    world.settle()
    assert alpha.sent_state(reply) == "injected"


def test_answer_is_not_injected_after_askers_turn_ends() -> None:
    world, alpha, beta = pair()
    start_listening(alpha)
    beta.run(ev.AgentSeen(beta.gid("worker"), "working", observed=True))
    question = send_question(beta, has_call=False)
    world.settle()
    reply, _ = send_answer(alpha, question)
    world.settle()
    beta.deliveries.clear()
    beta.run(ev.AgentSeen(beta.gid("worker"), "idle"))
    beta.ready(reply, "worker")
    world.settle()
    assert alpha.sent_state(reply) == "failed(too-late)"
    assert not beta.injected


def test_idle_does_not_end_ask_unless_asker_was_seen_working() -> None:
    world, alpha, beta = pair()
    start_listening(alpha)
    beta.run(ev.AgentSeen(beta.gid("worker"), "working"))
    question = send_question(beta, has_call=False)
    beta.run(ev.AgentSeen(beta.gid("worker"), "idle"))
    world.settle()
    reply, _ = send_answer(alpha, question)
    world.settle()
    beta.inject(reply, "worker")
    world.settle()
    assert alpha.sent_state(reply) == "injected"


def test_local_ask_follows_same_rules_without_broker() -> None:
    world = World("alpha")
    (alpha,) = world.hosts
    alpha.run(AttachRequested(alpha.call(), agent("worker", "alpha")))
    refused = send_question(alpha, to="lead")
    assert alpha.sent_state(refused) == "failed(no-waiter)"
    pull = start_listening(alpha)
    question = send_question(alpha, to="lead")
    assert pulled_ids(alpha, pull) == [question]
    call = wait_for_answer(alpha, question)
    reply, answer_call = send_answer(alpha, question)
    assert answer_ids(alpha, call) == [reply]
    assert isinstance(alpha.results[answer_call], Accepted)
    second, _ = send_answer(alpha, question)
    assert alpha.sent_state(second) == "failed(too-late)"
    assert alpha.gateway.unreported_failures(alpha.gid("lead")) == []
    start_listening(alpha)
    other = send_question(alpha, to="lead")
    call = wait_for_answer(alpha, other)
    alpha.run(ask.CallEnded(call, "asker", gone=False), ask.CallEnded(None, "asker", gone=True))
    assert alpha.state(other, "lead") == "recalled(abandoned)"
    assert not alpha.out


def test_no_waiter_is_sent_separately_from_other_receipts() -> None:
    """NO_WAITER is a message of its own, never an entry in an OUTCOME batch."""
    _world, alpha, beta = pair()
    beta.send("lead@alpha", sender="worker")
    question = send_question(beta)
    for publish in beta.pop_publishes():
        beta.write_publish(publish)
        beta.settle_publish(publish)
        alpha.receive(beta.signed(publish))
    first = alpha.pop_publishes()
    alpha.write_publish(first[0])
    alpha.settle_publish(first[0])
    kinds = [publish.envelope.kind for publish in (*first, *alpha.pop_publishes())]
    assert kinds == [Kind.OUTCOME, Kind.NO_WAITER]
    assert question


def test_duplicate_no_waiter_is_ignored() -> None:
    world, alpha, beta = pair()
    question = send_question(beta)
    world.settle()
    duplicate = signed_ask_receipt(Kind.NO_WAITER, alpha, beta, question, alpha.gid("lead"))
    assert summarise(beta.receive(duplicate)) == ["ack"]


def test_agent_cannot_ask_itself() -> None:
    _, alpha, _ = pair()
    start_listening(alpha)
    send_question(alpha, to="lead", sender="lead")
    assert "fail 2 own-question" in summarise(alpha.last)
