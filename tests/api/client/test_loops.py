"""The loop guard lets a program make any number of requests, but still holds programs that trigger each other."""

import pytest

import fleettrio
from fleettrio import schema
from fleettrio.core.model.depth import MAX_DEPTH


@pytest.fixture
def form():
    return "blocking"


def serve(worker):
    for message in worker.inbox():
        message.reply(f"done {message.text}")


@pytest.mark.parametrize("method", ["request", "ask"])
def test_series_of_requests_is_not_a_loop(host, background, connect, method):
    caller, worker = connect(host), connect(host)
    background(serve, worker)
    caller.request(worker.address, "are you listening?")
    for _ in range(2 * MAX_DEPTH):
        assert getattr(caller, method)(worker.address, "status?", timeout_s=60).text == "done status?"


def test_chain_of_requests_is_held(host, connect):
    programs = [connect(host) for _ in range(8)]
    for hop in range(1, MAX_DEPTH + 1):
        sender, recipient = programs[hop % 8], programs[(hop + 1) % 8]
        with pytest.raises(fleettrio.ReplyTimeout) as raised:
            sender.request(recipient.address, f"hop {hop}", timeout_s=0)
        if hop < MAX_DEPTH:
            recipient.receive(60).ack()
    assert recipient.receive(0) is None
    host.ok("resume", raised.value.deliveries[0].trace_id)
    assert recipient.receive(60).id == raised.value.id


def test_exchange_of_sends_is_held(host, connect):
    one, other = connect(host), connect(host)
    for number in range(50):
        one.send(other.address, f"{number}")
        other.receive(60).ack()
        one, other = other, one
    one.send(other.address, "50")
    assert other.receive(0) is None


def test_depth_given_by_a_push_agent_or_the_operator_is_ignored(host, connect, new_token):
    recipient = connect(host, reader_token := new_token(host))
    with host.client() as operator:
        token = operator.call("attach", schema.Attach(name="pushed", command=["cat"])).token
        operator.call("send", schema.Send(to=[recipient.address], body=b"operator", depth=7))
    with host.client(token) as agent:
        agent.call("send", schema.Send(to=[recipient.address], body=b"push", depth=7))
    with host.client(reader_token) as reader:
        assert [(one.body, one.depth) for one in reader.call("pull", schema.Pull()).messages] == [
            (b"operator", 0),
            (b"push", 1),
        ]
