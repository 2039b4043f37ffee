"""`fleettrio relaunch` after the daemon and every process of a real client have been killed."""

import pytest

from fleettrio.core.agents.replies import END_DETAILS
from fleettrio.testing.waiting import wait_until
from tests.real.clients import Client, fleet, word
from tests.real.harnesses import TERMINALS
from tests.real.model import Model
from tests.support.e2e.calls import send, wait_state


@pytest.fixture(params=TERMINALS)
def client(request):
    with fleet(None, "desk") as hosts, Model() as model:
        client = Client(request.param, hosts["desk"], model)
        yield client
        client.end_processes()


def relaunch(client):
    done = client.host.cli("relaunch", "--json", env=client.env)
    assert done.code == 0, (done.text, done.err)
    return [one["outcome"] for one in done.json()["agents"]]


def reboot(client):
    client.host.kill()
    client.end_processes()
    client.host.up()


def test_conversation_returns_and_only_queued_messages_are_delivered(client):
    host, model = client.host, client.model
    cleared, earlier, interrupted, queued = (word() for _ in range(4))
    with client.running("launch"):
        assert client.send(f"SAY {cleared}").result() == (0, [(cleared, True)])
        client.wait_status("idle")
        client.prompt(client.facts.clear)
        wait_until("the conversation is cleared", lambda: cleared not in client.screen())
        assert client.send(f"SAY {earlier}").result() == (0, [(earlier, True)])
        task = send(host, client.name, f"HOLD forever SAY {interrupted}", wants_reply=True).msg_id
        client.wait_model(interrupted)
        wait_state(host, task, "injected")
        reboot(client)
    assert wait_state(host, task, "ended").detail == END_DETAILS["session"]
    task = send(host, client.name, f"SAY {queued}", wants_reply=True).msg_id
    assert relaunch(client) == ["resumed"]
    wait_state(host, task, "answered")
    assert (earlier in model.conversation, cleared in model.conversation) == (True, False)
    assert relaunch(client) == []
    assert client.send("REPLY again").result() == (0, [("again", False)])
    assert len(model.saw(f"SAY {queued}")) == 1
    assert all(queued in text for text in model.saw(interrupted)[1:]), "it reappears only as history"


def test_agent_that_never_had_a_prompt_returns(client):
    with client.running("launch"):
        reboot(client)
    assert relaunch(client) in (["fresh"], ["resumed"])
    client.assert_answers()
