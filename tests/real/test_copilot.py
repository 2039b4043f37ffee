"""Scenarios for Copilot CLI alone. It runs in a true-colour terminal here, with settings of the user's own."""

import json
from importlib import resources

import pytest

from fleettrio.testing.waiting import wait_until
from tests.real.clients import Client, fleet, word
from tests.real.model import Model


@pytest.fixture(scope="module")
def session():
    with fleet(None, "desk") as hosts, Model() as model:
        client = Client("copilot", hosts["desk"], model)
        folder = (client.home / ".copilot").rename(client.home / "elsewhere")
        client.env |= {"COPILOT_HOME": str(folder), "COLORTERM": "truecolor"}
        hooks = {"agentStop": [{"type": "command", "bash": f"touch {client.home / 'user-hook'}"}]}
        files = {folder / "settings.json": {"hooks": hooks}, folder / "mcp-config.json": {"mcpServers": {}}}
        for file, content in files.items():
            file.write_text(json.dumps(content))
        with client.running("launch", "'--allow-tool=shell(mkdir)'"):
            # Copilot waits 2 s for these colours, which its start can exceed. A change of theme makes it ask again.
            client.tmux("set", "-g", "window-style", "fg=#eeeeee,bg=#101010")
            client.prompt("/theme default")
            files[folder / "settings.json"]["theme"] = "default"
            client.wait_screen("╻▄▄")
            yield client
        assert {file: json.loads(file.read_text()) for file in files} == files


@pytest.fixture
def client(session):
    session.wait_status("idle")
    yield session
    print(session.screen(), session.host.last_words())
    assert "Traceback" not in session.host.log


def test_the_users_hooks_and_rules_apply_beside_ours(client):
    assert client.send("REPLY tool").result() == (0, [("tool", False)])
    assert client.send(client.shell("mkdir allowed")).result() == (0, [("done", True)])
    assert (client.work / "allowed").exists()
    assert (client.home / "user-hook").exists()


def test_probe(client):
    assert client.host.ok("doctor", "--probe", "copilot", "--json").json()["outcome"] == "seen"


def test_request_of_a_subagent_is_shown_but_left_to_the_terminal(client):
    host, path = client.host, client.work / word()
    task = {"description": "test", "prompt": client.touch(path), "agent_type": "general-purpose", "name": "helper"}
    request = client.send(client.call("task", mode="sync", **task))
    dialog = wait_until("peek shows the request", lambda: host.ok("peek", client.name, "--json").json().get("dialog"))
    assert (str(path) in dialog["text"], dialog["request"], client.status()) == (True, "", "blocked")
    assert (host.cli("approve", client.name).code, path.exists()) == (3, False)
    client.wait_screen(client.facts.dialog)
    client.keys("Enter")
    assert (request.result(), path.exists()) == ((0, [("done", True)]), True)


def test_answer_to_the_users_queued_prompt_is_not_sent(client):
    gate = word()
    request = client.send(f"HOLD {gate} SAY theirs")
    client.wait_model(gate)
    client.prompt("SAY private")
    client.wait_screen(client.facts.queued)
    client.model.gates[gate].set()
    assert request.result() == (0, [("theirs", True)])
    client.wait_model("SAY private")


def test_long_message_is_removed_from_the_input_box_after_an_interrupt(client):
    gate = word()
    request = client.send("".join(f"line {number}\n" for number in range(100)) + f"HOLD {gate} SAY {gate}")
    client.wait_model(gate)
    client.host.ok("interrupt", client.name)
    assert request.result() == (3, [])
    client.assert_answers()


def test_interrupt_works_although_the_request_for_a_second_escape_is_not_seen(client):
    shipped = resources.files("fleettrio.transports") / "harness/copilot.toml"
    client.host.paths.harness_dir.mkdir()
    (client.host.paths.harness_dir / shipped.name).write_text(shipped.read_text().replace("esc again", "never drawn"))
    client.host.stop()
    client.host.up()
    gate = word()
    request = client.send(f"HOLD {gate} SAY {gate}")
    client.wait_model(gate)
    client.host.ok("interrupt", client.name)
    assert request.result() == (3, [])
    client.assert_answers()


def test_spawned_agent_has_tools_and_automatic_replies():
    with fleet(None, "desk") as hosts, Model() as model:
        client = Client("copilot", hosts["desk"], model)
        with client.spawned():
            assert client.send("REPLY spawned").result() == (0, [("spawned", False)])
            client.assert_answers()
