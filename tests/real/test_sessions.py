"""Scenarios that need sessions of their own."""

import pytest

from tests.real.clients import Client, fleet
from tests.real.harnesses import CLIENTS, TERMINALS
from tests.real.model import Model


@pytest.fixture
def desk():
    with fleet(None, "desk") as hosts, Model() as model:
        yield hosts["desk"], model


@pytest.mark.clients("codex")
def test_two_sessions_of_the_shared_codex_server_answer_as_themselves(desk):
    with Client("codex", *desk, "a").running("setup") as a, Client("codex", *desk, "b").running("attach") as b:
        for client in (b, a):
            request = client.send("REPLY mine")
            assert request.result() == (0, [("mine", False)])
            assert request.output["answers"][0]["sender"] == f"{client.name}@desk"
            client.assert_answers()


@pytest.mark.parametrize("harness", TERMINALS)
def test_message_queued_before_the_start_is_answered_by_tool(desk, harness):
    client = Client(harness, *desk)
    with client.running("launch"):
        client.assert_answers()
        client.wait_status("idle")
        client.prompt(client.facts.exit)
        client.wait_status("away")
    request = client.send("REPLY early")
    with client.running("launch"):
        assert request.result() == (0, [("early", False)])


@pytest.mark.needs("headless")
@pytest.mark.parametrize("harness", TERMINALS)
def test_waiting_hook_does_not_keep_a_headless_run_alive(desk, harness):
    client = Client(harness, *desk)
    client.tmux("new-session", "-d", "-c", str(client.work), "sh")
    try:
        client.keys(f"fleettrio {harness} -- {client.facts.headless} 'SAY headless'; echo exit=$?", "Enter")
        client.wait_screen("exit=0")
        assert client.model.saw("headless")
    finally:
        print(client.screen())
        client.tmux("kill-server")


@pytest.mark.parametrize("harness", [name for name, facts in CLIENTS.items() if "setup" in facts.modes])
def test_launch_after_setup_delivers_each_message_once(desk, harness):
    client = Client(harness, *desk)
    with client.running("setup"):
        client.assert_answers()
    client.name = "launched"
    with client.running("launch"):
        for _ in range(2):
            client.wait_status("idle")
            client.assert_answers()
        assert client.send("REPLY tool").result() == (0, [("tool", False)])
