"""Behaviour specific to Qwen Code. It runs in its default approval mode here, with settings of the user's own."""

import dataclasses
import json

import pytest

from fleettrio.testing.waiting import wait_until
from tests.real.clients import Client, fleet, word
from tests.real.harnesses.qwen import SETTINGS
from tests.real.model import RESULT, UNFINISHED, Model, new_input, tool_names


def stop_hook(path):
    return {"hooks": {"Stop": [{"hooks": [{"type": "command", "command": f"touch {path}"}]}]}}


@pytest.fixture(scope="module")
def session():
    with fleet(None, "desk") as hosts, Model() as model:
        client = Client("qwen", hosts["desk"], model)
        user, defaults = client.home / ".qwen/settings.json", client.home / "system-defaults.json"
        ui = SETTINGS["ui"] | {"autoModeAcknowledged": True}  # or the client adds it
        files = {
            user: json.dumps(SETTINGS | {"ui": ui} | stop_hook(client.home / "user-hook")),
            defaults: "// a comment\n" + json.dumps(stop_hook(client.home / "system-hook")),
        }
        for file, text in files.items():
            file.write_text(text)
        client.env["QWEN_CODE_SYSTEM_SETTINGS_PATH"] = str(client.home / "system.json")
        client.facts = dataclasses.replace(client.facts, options="")
        with client.running("launch"):
            yield client
        assert {file: file.read_text() for file in files} == files


@pytest.fixture
def client(session):
    session.wait_status("idle")
    yield session
    print(session.screen(), session.host.last_words())
    assert "Traceback" not in session.host.log


def held(client):
    gate = word()
    request = client.send(f"HOLD {gate} SAY {gate}")
    client.wait_model(gate)
    return client.model.gates[gate], request


def test_tools_need_no_permission_and_existing_hooks_still_run(client):
    assert client.send("REPLY tool").result() == (0, [("tool", False)])
    wait_until("both hooks run", lambda: all((client.home / name).exists() for name in ("user-hook", "system-hook")))


def test_probe(client):
    assert client.host.ok("doctor", "--probe", "qwen", "--json").json()["outcome"] == "seen"


def test_final_message_is_withheld_if_the_user_steers_the_turn(client):
    """No hook reports a prompt that is submitted during the turn's last response."""
    gate, running = held(client)
    client.prompt("SAY private")
    client.wait_screen(client.facts.queued)
    gate.set()
    assert running.result() == (3, [])


def test_more_messages_than_the_client_lets_a_hook_add_to_one_turn(client):
    gate, running = held(client)
    queued = {text: client.send(f"SAY {text}", "--when", "turn") for text in (word() for _ in range(10))}
    gate.set()
    assert running.result()[0] == 0
    for text, request in queued.items():
        assert request.result() == (0, [(text, True)])


def test_message_waits_during_shell_mode(client):
    client.keys("!")
    client.wait_screen("shell mode enabled")
    request = client.send("SAY afterwards")
    client.wait_status("blocked")
    client.keys("Escape")
    assert request.result() == (0, [("afterwards", True)])


def test_long_message_is_removed_from_the_input_box_after_an_interrupt(client):
    gate = word()
    request = client.send("".join(f"line {number}\n" for number in range(100)) + f"HOLD {gate} SAY {gate}")
    client.wait_model(gate)
    client.host.ok("interrupt", client.name)
    assert request.result() == (3, [])
    client.wait_screen(client.facts.prompt)
    client.assert_answers()


def test_interrupt_discards_a_message_that_is_queued_in_the_client(client):
    (_, running), text = held(client), word()
    client.host.ok("send", client.name, f"SAY {text}", "--when", "now")
    client.wait_screen(client.facts.queued)
    client.host.ok("interrupt", client.name)
    assert running.result() == (3, [])
    client.wait_screen(client.facts.prompt)
    client.assert_answers()
    assert not client.model.saw(text)


def test_qwen_that_the_agent_starts_is_not_taken_for_the_agent(client):
    """It inherits the hooks."""
    client.prompt("/approval-mode yolo")
    client.wait_screen("YOLO mode")
    before = client.host.agent("real@desk").session
    (client.work / "prompt.txt").write_text("SAY nested")
    client.model.replies["nested"] = "the inner answer"
    assert client.send(client.shell("qwen < prompt.txt > answer.txt")).result() == (0, [("done", True)])
    assert "the inner answer" in (client.work / "answer.txt").read_text()
    assert client.host.agent("real@desk").session == before


def test_draft_prevents_an_interrupt_and_is_kept(client):
    """Escape has no effect then, and Ctrl-C would discard the draft."""
    text, draft = word(), word()
    request = client.send(f"STALL {text}")
    client.wait_screen(f"{UNFINISHED}-{text}")
    client.draft(draft)
    assert (client.host.cli("interrupt", client.name).code, draft in client.screen()) == (3, True)
    client.keys("C-u")
    client.wait_screen(client.facts.prompt)
    client.host.ok("interrupt", client.name)
    assert request.result() == (3, [])
    client.assert_answers()


class WithSideRequests(Model):
    """Also answers the memory agent, with one tool call, and the request for a suggested prompt."""

    def decide(self, request):
        text, tools = "\n".join(new_input(request)), tool_names(request)
        if "might naturally type next" in text:
            return "run the tests", "", {}
        if tools == ["respond_in_schema"]:  # the memory request of 0.35 offers no other tool
            self.inputs.append("memory saved")
            return "done", "", {}
        if tools and "ask_user_question" not in tools:
            self.inputs.append("memory saved" if RESULT in text else "memory started")
            return ("done", "", {}) if RESULT in text else ("", "glob", {"pattern": "*.md"})
        return super().decide(request)


def test_default_memory_agent_and_suggested_prompt_delay_no_message():
    with fleet(None, "desk") as hosts, WithSideRequests() as model:
        client = Client("qwen", hosts["desk"], model)
        settings = {name: value for name, value in SETTINGS.items() if name not in ("memory", "ui")}
        (client.home / ".qwen/settings.json").write_text(json.dumps(settings))
        with client.running("launch"):
            client.assert_answers()
            has_hook_after_tools = "Qwen Code (v0.24." in client.screen()
            client.assert_answers()
            client.wait_model("memory saved")
            client.wait_screen("> run the tests")
            assert client.status() == "idle"
            gate, text = word(), word()
            request = client.send(f"HOLD {gate} {client.call('glob', pattern='*.py')}")
            client.wait_model(gate)
            client.draft(word())  # so that the next message is left to a hook
            client.host.ok("send", client.name, f"SAY {text}", "--when", "now", "--no-reply")
            model.gates[gate].set()
            assert request.result() == (0, [(text if has_hook_after_tools else "done", True)])
            assert request.via() == "input-file"
            client.wait_model(f"SAY {text}")


def test_spawned_agent_has_hooks_and_tools():
    with fleet(None, "desk") as hosts, Model() as model, Client("qwen", hosts["desk"], model).spawned() as client:
        assert client.send("REPLY spawned").result() == (0, [("spawned", False)])
        client.assert_answers()
