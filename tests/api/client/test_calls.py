"""Each call of the Python client, against a real daemon."""

import pytest

import fleettrio
from fleettrio.schema import Detach, Inbox
from fleettrio.testing.waiting import BOUND_S, wait_until
from tests.support.in_process import InProcessFleet


def open_messages(host, token):
    with host.client(token) as client:
        return {view.msg_id: view.state for view in client.call("inbox", Inbox()).messages}


@pytest.mark.parametrize("body", ["héllo ✓", b"\xff\x00 binary" * 20_000], ids=["str", "bytes"])
def test_body_arrives_unchanged(host, connect, body):
    sender, worker = connect(host), connect(host)
    sent = sender.send(worker.address, body, intent="warning")
    message = worker.receive(BOUND_S)
    assert (message.id, message.sender, message.intent) == (sent.id, sender.address, "warning")
    assert (message.text if isinstance(body, str) else message.body) == body
    assert not message.redelivered


def test_request_acknowledges_only_its_reply(host, background, connect, new_token):
    token = new_token(host)
    caller, worker = connect(host, token), connect(host)
    other = worker.send(caller.address, "unrelated")
    assert caller.receive(BOUND_S).id == other.id
    request = background(caller.request, worker.address, "ping")
    worker.receive(BOUND_S).reply("pong")
    assert request.result(BOUND_S).text == "pong"
    caller.close()
    wait_until("the other message is requeued", lambda: open_messages(host, token) == {other.id: "waiting"})


def test_only_unacknowledged_messages_are_redelivered(host, connect, new_token):
    token = new_token(host)
    sender, worker = connect(host), connect(host, token)
    ids = [sender.send(worker.address, f"job {number}").id for number in range(4)]
    inbox = worker.inbox()
    *_, third = (next(inbox) for _ in range(3))
    third.ack()
    third.ack()
    worker.ack(ids[3])  # not fetched yet, so this has no effect
    worker.close()
    wait_until("the messages are requeued", lambda: set(open_messages(host, token).values()) == {"waiting"})
    again = connect(host, token)
    received = [again.receive(BOUND_S) for _ in range(3)]
    assert {message.id: message.redelivered for message in received} == {ids[0]: True, ids[1]: True, ids[3]: False}
    assert again.receive(0) is None


def test_agent_cannot_acknowledge_for_another(host, connect, new_token):
    token = new_token(host)
    sender, worker = connect(host), connect(host, token)
    sent = sender.send(worker.address, "job")
    worker.receive(BOUND_S)
    sender.ack(sent.id)
    assert open_messages(host, token) == {sent.id: "offered"}


def test_timeout_carries_the_id_and_later_replies_stay_queued(host, connect):
    caller, worker = connect(host), connect(host)
    with pytest.raises(fleettrio.ReplyTimeout) as raised:
        caller.request(worker.address, "ping", timeout_s=0.05)
    assert (raised.value.reason, isinstance(raised.value, TimeoutError)) == ("timeout", True)
    message = worker.receive(BOUND_S)
    message.reply("first")
    message.reply("second")
    assert caller.wait(raised.value.id).text == "first"
    second = caller.receive(BOUND_S)
    assert (second.text, second.re, second.redelivered) == ("second", raised.value.id, False)


def test_cancel_recalls_a_message(host, connect):
    caller, worker = connect(host), connect(host)
    sent = caller.send(worker.address, "never mind")
    assert caller.cancel(sent.id).state == "recalled"
    assert worker.receive(0) is None
    with pytest.raises(fleettrio.MessageFailed) as raised:
        caller.wait(sent.id)
    assert (raised.value.reason, raised.value.id) == ("recalled", sent.id)


def test_repeated_key_returns_the_first_message_and_its_reply(host, background, connect):
    caller, worker = connect(host), connect(host)
    request = background(caller.request, worker.address, "ping", key="k")
    reply = worker.receive(BOUND_S).reply("pong")
    assert request.result(BOUND_S).id == reply.id
    again = caller.request(worker.address, "ping", key="k")
    assert (again.id, again.text, again.redelivered) == (reply.id, "pong", True)
    assert worker.receive(0) is None
    for call, body in [(caller.send, "another body"), (caller.ask, "ping")]:
        with pytest.raises(fleettrio.CallFailed) as raised:
            call(worker.address, body, key="k")
        assert raised.value.reason == "key-conflict"


def test_question_waits_for_a_busy_worker_and_is_answered_by_reply(host, background, connect):
    asker, worker = connect(host), connect(host)
    asker.send(worker.address, "job")
    inbox = worker.inbox()
    next(inbox).ack()
    with pytest.raises(fleettrio.MessageExpired):
        asker.ask(worker.address, "too slow?", timeout_s=0.05)
    ask = background(asker.ask, worker.address, "which?")
    question = next(inbox)
    assert (question.is_question, question.text) == (True, "which?")
    question.ack()
    question.reply("this one")
    answer = ask.result(BOUND_S)
    assert (answer.kind, answer.text, answer.re) == ("ANSWER", "this one", question.id)
    worker.close()
    assert worker.address in [agent.address for agent in asker.agents()]
    with pytest.raises(fleettrio.MessageFailed) as raised:
        asker.ask(worker.address, "still there?")
    assert raised.value.reason == "no-waiter"


def test_question_during_a_request_goes_to_the_handler(host, background, connect):
    caller, worker = connect(host), connect(host)
    request = background(caller.request, worker.address, "job", on_question=lambda question: question.reply("blue"))
    job = worker.receive(BOUND_S)
    answers = []

    def ask():
        try:
            answers.append(worker.ask(caller.address, "colour?"))
        except fleettrio.MessageFailed as error:  # the request has not begun to wait yet
            assert error.reason == "no-waiter"  # noqa: PT017
        return answers

    wait_until("the question is answered", ask)
    job.reply(f"painted {answers[0].text}")
    assert request.result(BOUND_S).text == "painted blue"


def test_question_during_a_request_without_a_handler_fails_for_the_asker(host, background, connect):
    caller, worker = connect(host), connect(host)
    with pytest.raises(fleettrio.ReplyTimeout) as timeout:
        caller.request(worker.address, "job", timeout_s=0.05)
    waiting = background(caller.wait, timeout.value.id)
    job = worker.receive(BOUND_S)
    with pytest.raises(fleettrio.MessageFailed) as raised:
        worker.ask(caller.address, "colour?")
    assert raised.value.reason == "no-waiter"
    job.reply("done")
    assert waiting.result(BOUND_S).text == "done"


def test_late_answer_fails(host, background, connect):
    asker, worker = connect(host), connect(host)
    asker.send(worker.address, "job")
    inbox = worker.inbox()
    next(inbox).ack()
    ask = background(asker.ask, worker.address, "which?")
    question = next(inbox)
    asker.cancel(question.id)
    assert isinstance(ask.exception(BOUND_S), fleettrio.MessageFailed)
    with pytest.raises(fleettrio.MessageFailed) as raised:
        worker.answer(question.id, "this one")
    assert raised.value.reason == "too-late"


def test_reply_to_a_removed_sender_fails_and_is_not_redelivered(host, connect, new_token):
    token = new_token(host)
    sender, worker = connect(host), connect(host, token)
    sender.send(worker.address, "job")
    message = worker.receive(BOUND_S)
    with host.client() as operator:
        operator.call("detach", Detach(sender.address.partition("@")[0], forget=True))
    with pytest.raises(fleettrio.MessageFailed) as raised:
        message.reply("done")
    assert raised.value.reason == "recipient-gone"
    assert open_messages(host, token) == {}


def test_broadcast_reaches_each_member(host, form, connect):
    sender, members = connect(host), [connect(host, groups=[form]) for _ in range(2)]
    sent = sender.broadcast("news", group=form)
    assert {view.recipient for view in sent.deliveries} == {member.address for member in members}
    assert [member.receive(BOUND_S).id for member in members] == [sent.id, sent.id]


def test_claim_is_exclusive_until_released(host, form, connect):
    first, second = connect(host), connect(host)
    with first.claim(form) as claim, pytest.raises(fleettrio.ClaimHeld) as raised:
        second.claim(form)
    assert (raised.value.holder, raised.value.lapsed) == (first.address, False)
    assert second.claim(form).fence > claim.fence
    with pytest.raises(fleettrio.CallFailed):
        claim.release()
    second.release(form)


def test_expiry_is_raised_by_a_request_and_reported_after_a_send(connect):
    failures = []
    with InProcessFleet("alpha", standalone=True) as (host,):
        caller = connect(host, on_failure=failures.append)
        worker = connect(host)
        with pytest.raises(fleettrio.MessageExpired):
            caller.request(worker.address, "one", expires_s=0.5)
        assert (caller.receive(0), failures) == (None, [])
        sent = caller.send(worker.address, "two", expires_s=3_600)
        host.stop()
        host.up({"FLEETTRIO_CLOCK_OFFSET_MS": "3600000"})  # a short lifetime could end before `send` returns
        wait_until("the failure is reported", lambda: caller.receive(0.05) or failures)
    assert [line.split()[0] for line in failures] == [sent.deliveries[0].short]


def test_bad_input_is_refused_and_the_client_stays_usable(host, connect):
    client, worker = connect(host), connect(host)
    with pytest.raises(fleettrio.UnknownRecipient):
        client.send("nobody", "hello")
    for body, reason in [("", "empty"), ("\ud800", "bad-request"), (b"x" * 3_000_000, "too-large")]:
        with pytest.raises(fleettrio.CallFailed) as raised:
            client.send(worker.address, body)
        assert raised.value.reason == reason
    with pytest.raises(TypeError):
        client.send(worker.address, {"a": 1})
    with pytest.raises(ValueError, match="timeout_s"):
        client.request(worker.address, "hello", timeout_s=float("nan"))
    assert client.send(worker.address, "hello").id == worker.receive(BOUND_S).id
    with pytest.raises(fleettrio.NoIdentity):
        connect(host, "not-a-token")


def test_close_ends_calls_in_progress(host, background, connect):
    client, worker = connect(host), connect(host)
    inbox, request = background(next, client.inbox(), "ended"), background(client.request, worker.address, "ping")
    worker.receive(BOUND_S)
    client.close()
    assert inbox.result(BOUND_S) == "ended"
    assert isinstance(request.exception(BOUND_S), fleettrio.ClientClosed)
    with pytest.raises(fleettrio.ClientClosed):
        client.agents()
