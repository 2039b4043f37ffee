"""Scenarios particular to pi: its prompt queue, other extensions' dialogs, and starts without `fleettrio pi`."""

import json

import pytest

from fleettrio.testing.waiting import wait_until
from fleettrio.transports.text.frame import unframe
from tests.real.clients import Client, fleet, word
from tests.real.model import Model

ASKING = """export default (pi) =>
  pi.on("tool_call", async ({ input }, ctx) => {
    if (input.command?.startsWith("touch") && !(await ctx.ui.confirm("Run it?", input.command))) return { block: true }
  })
"""


@pytest.fixture(scope="module")
def session():
    with fleet(None, "desk") as hosts, Model() as model:
        client = Client("pi", hosts["desk"], model)
        (client.home / ".pi/agent/extensions").mkdir()
        (client.home / ".pi/agent/extensions/asking.js").write_text(ASKING)
        settings = client.home / ".pi/agent/settings.json"
        settings.write_text(json.dumps(json.loads(settings.read_text()) | {"compaction": {"keepRecentTokens": 1}}))
        with client.running("launch"):
            yield client


@pytest.fixture
def client(session):
    session.wait_status("idle")
    yield session
    print(session.screen(), session.host.last_words())
    assert "Traceback" not in session.host.log


def held(client, script):
    """Delegate a task, and wait until the model is holding its response. Return the gate and the request."""
    gate = word()
    request = client.send(f"HOLD {gate} {script}")
    client.wait_model(gate)
    return client.model.gates[gate], request


def test_probe_is_seen(client):
    assert client.host.ok("doctor", "--probe", "pi", "--json").json()["outcome"] == "seen"


def test_doctor_and_setup_know_that_it_needs_no_setup(client):
    checks = client.host.cli("doctor", "--json").json()["checks"]
    assert [check["ok"] for check in checks if check["name"] == "pi"] == [True]
    assert client.host.cli("setup", "pi", "--yes").code == 3


def test_message_for_now_joins_the_turn_after_a_tool_call(client):
    (gate, running), text = held(client, client.shell("true")), word()
    urgent = client.send(f"SAY {text}", "--when", "now")
    client.wait_screen(client.facts.queued)
    gate.set()
    for request in (running, urgent):
        code, ((answer, _),) = request.result()
        assert (code, answer.splitlines()[-1]) == (0, text)
    assert len(client.model.saw(text)) == 1


def test_message_for_now_passes_a_draft_after_a_tool_call(client):
    (gate, running), text, draft = held(client, client.shell("true")), word(), word()
    client.draft(draft)
    urgent = client.send(f"SAY {text}", "--when", "now")
    gate.set()
    assert (running.result()[0], urgent.result()[0]) == (0, 0)
    assert "result of a tool" in client.model.saw(text)[0]
    client.wait_screen(draft)
    client.keys("C-u")


def test_message_for_now_and_a_queued_one_get_their_own_turns(client):
    gate, running = held(client, "SAY first")
    urgent = client.send("SAY second", "--when", "now")
    wait_until("it is delivered", lambda: "injected" in client.host.ok("show", urgent.id, "--json").text)
    queued = client.send("SAY third")
    gate.set()
    for text, request in {"first": running, "second": urgent, "third": queued}.items():
        assert request.result() == (0, [(text, True)])


def test_answer_to_the_users_queued_prompt_is_not_sent(client):
    gate, running = held(client, "SAY theirs")
    client.prompt("SAY private")
    client.wait_screen("Steering: SAY private")
    gate.set()
    assert running.result() == (0, [("theirs", True)])


def test_task_that_the_user_steers_gets_no_answer(client):
    gate, running = held(client, client.shell("true"))
    client.prompt("SAY steered")
    client.wait_screen("Steering: SAY steered")
    gate.set()
    assert running.result() == (3, [])


def test_dialog_of_the_users_extension_blocks_delivery(client):
    path, text = client.work / word(), word()
    running = client.send(client.touch(path))
    client.wait_status("blocked")
    urgent = client.send(f"SAY {text}", "--when", "now")
    wait_until("it is queued", lambda: "dialog" in client.host.ok("show", urgent.id).text)
    assert not path.exists()
    client.keys("Enter")
    assert (running.result()[0], urgent.result()[0], path.exists()) == (0, 0, True)


def test_interrupt_at_that_dialog_runs_nothing(client, monkeypatch):
    path = client.work / word()
    running = client.send(client.touch(path))
    client.wait_status("blocked")
    with monkeypatch.context() as patch:  # the first key only closes the dialog, and the model is asked again
        patch.setattr(client.model, "script", lambda _: "HOLD never SAY late")
        client.host.ok("interrupt", client.name)
    assert (running.result(), path.exists()) == ((3, []), False)
    client.assert_answers()


def test_message_during_a_compaction_is_answered_after_it(client, monkeypatch):
    client.assert_answers()
    client.wait_status("idle")
    gate, decide = client.model.gates[word()], client.model.decide
    monkeypatch.setattr(client.model, "decide", lambda request: gate.wait(60) and decide(request))
    client.prompt("/compact")
    client.wait_screen("Compacting")
    client.wait_status("working")
    request = client.send("SAY compacted")
    wait_until("it is queued", lambda: "working" in client.host.ok("show", request.id).text)
    gate.set()
    assert request.result() == (0, [("compacted", True)])


def test_reload_keeps_delivery_and_the_tools(client):
    client.prompt("/reload")
    client.wait_screen("Reloaded")
    client.assert_answers()
    assert client.send("REPLY reloaded").result() == (0, [("reloaded", False)])


def test_settings_are_unchanged(client):
    client.assert_answers()
    folder = client.home / ".pi/agent"
    settings = json.loads((folder / "settings.json").read_text())
    assert settings.keys() - {"lastChangelogVersion"} == {"compaction", "defaultModel", "defaultProvider"}
    files = [file for file in folder.rglob("*") if file.is_file() and not file.is_relative_to(folder / "sessions")]
    assert [file for file in files if "fleet" in file.read_text()] == []


@pytest.fixture
def unstarted():
    with fleet(None, "desk") as hosts, Model() as model:
        yield Client("pi", hosts["desk"], model)


def test_spawned_agent_has_tools_and_is_reminded_to_reply(unstarted):
    with unstarted.spawned(reply="nag") as client:
        assert client.send("REPLY spawned").result() == (0, [("spawned", False)])
        request = client.send("SAY forgotten")
        assert request.result() == (3, [])
        assert len(client.model.saw(request.id)) == 2, "the message and one reminder"


def test_plain_pi_in_an_attached_pane_is_typed_into(unstarted):
    client, host = unstarted, unstarted.host
    client.tmux("new-session", "-d", "-c", str(client.work), "exec pi")
    try:
        client.wait_screen("─{10}")
        host.ok("attach", "--name", client.name, "--pane", client.tmux("display", "-p", "#{socket_path}:%0").strip())
        assert host.agent("real@desk").harness == "pi"
        for body in ("SAY short", "line\n" * 50 + "SAY folded"):
            host.ok("send", client.name, body, "--wait=delivered")
            assert unframe(*client.wait_model(body[-9:])) == body
    finally:
        print(client.screen())
        client.tmux("kill-server")
