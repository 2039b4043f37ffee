"""Watching and interrupting agents with the Python clients."""

import pytest

import fleettrio
from tests.support.e2e.stuck import STUCK, attach_builder, wait_stuck


def refusal(function, *args, **options):
    with pytest.raises(fleettrio.CallFailed) as refused:
        function(*args, **options)
    return refused.value.reason


def test_a_sender_interrupts_its_own_task_and_no_later_one(host, connect):
    builder, client = attach_builder(host), connect(host)
    first, second, third = (client.send(builder, f"{STUCK} {number}") for number in range(3))
    wait_stuck(host, builder)
    assert (client.cancel(first.id).state, client.cancel(third.id, interrupt=True).state) == ("injected", "recalled")

    cancelled = client.cancel(first.id, interrupt=True)

    assert (cancelled.state, cancelled.interrupted) == ("ended", (builder,))
    assert wait_stuck(host, builder).task.msg_id == second.id
    assert refusal(client.cancel, first.id, interrupt=True) == "turn-over"
    assert refusal(connect(host).interrupt, builder) == "not-yours"
    assert {refusal(client.peek, builder), refusal(client.approve, builder, "r1")} == {"not-a-person"}
    assert client.interrupt(builder).tasks == [second.id]
    assert client.request(builder, "build").text == "done"
    assert client.receive(timeout_s=0) is None


def test_the_operator_interrupts_and_a_sender_learns_it_once(host, background, connect):
    builder, client, operator = attach_builder(host), connect(host), connect(host, host.operator_token)
    waiting = background(client.request, builder, STUCK)
    wait_stuck(host, builder)
    peeked = operator.peek(builder, lines=1)
    assert (peeked.status, peeked.task.sender, peeked.task.text) == ("working", client.address, STUCK)
    assert refusal(operator.deny, builder, "r1") == "no-request"

    operator.interrupt(builder, turn=peeked.turn)

    error = waiting.exception(60)
    assert (type(error), error.reason) == (fleettrio.MessageFailed, "no answer")
    sent = client.send(builder, f"{STUCK} again")
    wait_stuck(host, builder)
    assert refusal(operator.interrupt, builder, turn=peeked.turn) == "turn-over"
    operator.interrupt(builder)
    warning = client.receive(timeout_s=60)
    assert (warning.intent, warning.wants_reply, warning.trace_id) == ("warning", False, sent.trace_id)
    assert sent.id[-8:] in warning.text
    warning.ack()
    assert client.receive(timeout_s=0) is None
