"""The Python client never lets a steering call affect a turn or a request that its caller did not mean."""

import threading

import pytest

import fleettrio
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.schema.steering import Decide, Decided, Interrupt, Peeked


@pytest.fixture
def client(daemon):
    with fleettrio.connect(reconnect_s=600) as client:
        yield client


def test_a_peek_does_not_count_as_seen_and_a_decision_names_its_request(client, daemon):
    daemon.answers["peek"] = Peeked(agent="w@beta", status="blocked", since=1)
    daemon.answers["approve"] = daemon.answers["deny"] = Decided("w@beta", "r7", True)
    assert client.peek("w").status == "blocked"
    client.approve("w", "r7")
    client.deny("w", "r8")
    assert [hello.background for hello in daemon.params_of("hello")] == [False, True, False]
    assert (daemon.params_of("approve"), daemon.params_of("deny")) == ([Decide("w", "r7")], [Decide("w", "r8")])


def test_an_empty_id_is_refused_instead_of_meaning_the_current_one(client, daemon):
    for call in (lambda: client.interrupt("w", turn=""), lambda: client.approve("w", ""), lambda: client.deny("w", "")):
        with pytest.raises(fleettrio.CallFailed):
            call()
    assert [method for method, _ in daemon.calls] == ["hello"]


def test_an_interrupt_is_not_repeated_after_a_refusal_or_a_lost_connection(client, daemon):
    def crash(params):
        threading.Thread(target=daemon.stop).start()
        return daemon.hang(params)

    daemon.answers["interrupt"] = [CallError(3, "busy", "it is already being interrupted", ""), crash]
    with pytest.raises(fleettrio.CallFailed):
        client.interrupt("w")
    with pytest.raises(fleettrio.ConnectionLost):
        client.interrupt("w")
    assert daemon.params_of("interrupt") == [Interrupt("w")] * 2
