"""Delegation to each real client, started by `fleettrio CLIENT` and by itself after `setup`."""

import json
import re
import subprocess
from importlib import resources

import pytest

from fleettrio.testing.waiting import wait_until
from fleettrio.transports.text.frame import MARK, unframe
from tests.real.clients import Client, fleet, word
from tests.real.harnesses import SESSIONS
from tests.real.model import Model


@pytest.fixture(scope="module", params=SESSIONS)
def session(request):
    harness, mode = request.param.split("-")
    with fleet(None, "desk") as hosts, Model() as model, Client(harness, hosts["desk"], model).running(mode) as client:
        yield client


@pytest.fixture
def client(session):
    session.wait_status("idle")
    yield session
    print(session.screen(), session.host.last_words())
    assert "Traceback" not in session.host.log


def held(client):
    """Delegate a task and wait until the model is holding its answer. Return the gate's name and the request."""
    gate = word()
    request = client.send(f"HOLD {gate} SAY {gate}")
    client.wait_model(gate)
    return gate, request


def wait_queued(client, request, reason):
    wait_until(f"it is queued: {reason}", lambda: reason in client.host.ok("show", request.id).text)


def test_first_message_wakes_it_and_is_answered_by_tool(client):
    assert client.send("REPLY first").result() == (0, [("first", False)])
    assert client.model.saw("real@desk"), "the start-up digest names the agent"
    assert not client.model.saw("blocking error")


def test_automatic_reply(client):
    client.assert_answers()


@pytest.mark.parametrize("when", ["idle", "turn"])
def test_two_queued_messages_get_their_own_answers(client, when):
    gate, running = held(client)
    queued = {text: client.send(f"SAY {text}", "--when", when) for text in (word(), word())}
    client.model.gates[gate].set()
    for text, request in {gate: running, **queued}.items():
        assert request.result() == (0, [(text, True)])


def test_draft_is_neither_changed_nor_submitted(client):
    draft, text, own = word(), word(), word()
    client.prompt(f"SAY {own}")  # resets Claude Code's wake limit
    client.wait_model(own)
    client.wait_status("idle")
    client.draft(draft)
    request = client.send(f"SAY {text}")
    if client.facts.wakes_with_draft:
        client.wait_model(text)
    else:
        wait_queued(client, request, "draft")
    client.wait_screen(draft)
    client.keys("C-u")
    assert request.result() == (0, [(text, True)])
    assert not client.model.saw(draft)


@pytest.mark.needs("dialog")
def test_permission_prompt_is_not_answered(client):
    path, text = client.work / word(), word()
    client.prompt(client.touch(path))
    client.wait_screen(client.facts.dialog)
    client.wait_status("blocked")
    request = client.send(f"SAY {text}")
    wait_queued(client, request, "permission prompt")
    client.keys("Escape")
    assert request.result() == (0, [(text, True)])
    assert not path.exists()


@pytest.mark.needs("dialog")
def test_task_is_answered_after_its_permission_is_granted(client):
    path = client.work / word()
    request = client.send(client.touch(path))
    client.wait_screen(client.facts.dialog)
    client.wait_status("blocked")
    client.keys("Enter")
    assert request.result() == (0, [("done", True)])
    assert path.exists()


def test_interrupt_ends_only_the_running_task(client):
    _, running = held(client)
    queued = client.send("SAY afterwards")
    client.interrupt()
    assert running.result() == (3, [])
    assert queued.result() == (0, [("afterwards", True)])


def test_message_is_answered_after_the_user_interrupts_their_own_turn(client):
    gate = word()
    client.prompt(f"HOLD {gate} SAY private")
    client.wait_model(gate)
    request = client.send("SAY mine")
    client.interrupt()
    assert request.result() == (0, [("mine", True)])
    client.keys("C-u")  # Claude Code puts the interrupted prompt back


def test_api_error_is_reported_and_the_next_message_is_answered(client):
    request = client.send("FAIL now")
    assert request.result() == (3, [])
    assert "error" in request.output["messages"][0]["detail"]
    client.assert_answers()


def test_clear(client):
    before, text = client.host.agent("real@desk"), word()
    assert client.send(f"SAY {text}").result()[0] == 0
    client.wait_status("idle")
    client.wait_screen(text)
    client.prompt(client.facts.clear)
    wait_until("the conversation is cleared", lambda: text not in client.screen())
    assert client.send("REPLY cleared").result() == (0, [("cleared", False)])
    client.assert_answers()
    after = client.host.agent("real@desk")
    assert after.gid == before.gid
    assert after.session != before.session


def test_daemon_restart_keeps_the_answer_and_the_tools(client):
    gate, request = held(client)
    wait_until("it is delivered", lambda: "injected" in client.host.ok("show", request.id, "--json").text)
    client.host.stop()
    client.model.gates[gate].set()
    spool = client.host.paths.socket.with_name("hooks")
    end = re.compile(f'"{gate}"|"Stop"')
    wait_until("the turn ends", lambda: any(end.search(file.read_text()) for file in spool.glob("0*")))
    client.host.up()
    assert request.result() == (0, [(gate, True)])
    assert client.send("REPLY restarted").result() == (0, [("restarted", False)])


def test_long_reply_to_a_waiting_tool_arrives_once_across_a_restart(client):
    host, lines = client.host, [f"row {number} of {word()}" for number in range(2_500)]
    token = host.ok("attach", "--name", "helper", "--json").json()["token"]
    client.prompt(client.call("fleet_send", to="helper", text="help", wait="answer", wait_s=120))
    (task,) = wait_until("the task arrives", lambda: host.ok("inbox", "--json", token=token).json()["messages"])
    host.stop()
    host.up()
    (reply,) = host.ok("reply", task["short"], "\n".join(lines), "--json", token=token).json()["messages"]
    wait_until("it is acknowledged", lambda: "drained" in host.ok("show", reply["short"], "--json").text)
    client.assert_answers()
    assert {len(client.model.saw(line)) for line in lines} == {1}


@pytest.mark.parametrize("when", ["idle", "turn"])
def test_source_code_reaches_the_model_unchanged(client, when):
    gate, running = held(client)
    text = word()
    code = f'#include <sys/types.h>\n\tconst user: Promise<User> = a && b < "é" \n\n<Item id="&amp;" />\nSAY {text}'
    request = client.send(code, "--when", when)
    client.model.gates[gate].set()
    assert (running.result()[0], request.result()) == (0, (0, [(text, True)]))
    (received,) = client.model.saw(text)
    as_tool_result = json.dumps(code.replace("\n", f"\n{MARK}"), ensure_ascii=False)[1:-1]
    assert unframe(received) == code or as_tool_result in received


def test_long_message_reaches_the_model_in_full(client):
    lines = [f"line {number} of {word()}" for number in range(1_000)]
    assert client.send("\n".join((*lines, "SAY whole"))).result() == (0, [("whole", True)])
    assert [line for line in lines if not client.model.saw(line)] == []


def test_unrecognised_screen_is_reported_and_bypassed(client):
    client.assert_answers()  # the bypass needs the session, which a prompt reveals
    host, folder = client.host, client.host.paths.harness_dir
    folder.mkdir()
    shipped = resources.files("fleettrio.transports") / "harness" / f"{client.harness}.toml"
    (folder / shipped.name).write_text(shipped.read_text().replace("composer = '^", "composer = '^another layout"))
    host.stop()
    host.up()
    printed = subprocess.check_output([client.harness, "--version"], env=client.env, text=True)
    version = re.search(r"\d+(\.\d+)+", printed)[0]
    wait_until("the screen is reported with the version", lambda: version in host.agent("real@desk").problem)
    if client.facts.bypasses_screen:
        assert client.send("SAY bypassed").result() == (0, [("bypassed", True)])
        return
    request = client.send("REPLY bypassed")
    wait_queued(client, request, "not recognised")
    client.prompt("continue")
    assert request.result() == (0, [("bypassed", False)])
