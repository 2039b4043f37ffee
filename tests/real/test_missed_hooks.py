"""What the operator has typed stays private, and in its conversation, although the daemon got no hook for it."""

import contextlib
import time

import pytest

from fleettrio._util.answers import has_omission
from fleettrio.core.model.endings import END_DETAILS
from fleettrio.testing.waiting import wait_until
from tests.real.clients import Client, fleet, word
from tests.real.model import Model


@pytest.fixture(scope="module", params=["claude", "codex", "opencode", "pi", "copilot", "qwen"])
def client(request):
    with fleet(None, "desk") as hosts, Model() as model:
        options = {"codex": "--yolo", "claude": "--allowedTools Bash"}.get(request.param, "")
        with Client(request.param, hosts["desk"], model).running("launch", options) as client:
            yield client


@contextlib.contextmanager
def losing_hooks(client):
    client.host.stop()
    yield
    for path in client.host.paths.socket.parent.glob("hooks/0*"):
        path.unlink()
    client.host.up()


@pytest.mark.only("codex")
@pytest.mark.parametrize(("command", "is_marked"), [("true", False), ("sleep 600", True)])
def test_an_answer_is_marked_while_a_command_runs(client, command, is_marked):
    code, [(answer, _)] = client.send(client.call("exec_command", cmd=command, yield_time_ms=5000)).result()
    assert (has_omission(answer.encode()), code) == (is_marked, 3 * is_marked)


@pytest.mark.only("claude", "codex", "copilot", "qwen")
def test_a_conversation_with_an_unreported_prompt_is_not_cleared(client):
    client.assert_answers()
    client.wait_status("idle")
    client.model.replies[name := word()] = reply = word()
    with losing_hooks(client):
        client.prompt(f"SAY {name}")
        client.wait_screen(reply)
        time.sleep(3)  # for the turn's last hook
    task = client.send(f"SAY {word()}", "--fresh")
    assert (task.result(), task.output["messages"][0]["reason"]) == ((3, []), "not-fresh")


def test_the_reply_to_an_unreported_prompt_is_withheld(client):
    first, second = word(), word()
    step = client.shell("true") if client.harness in ("claude", "pi") else "SAY more"  # a prompt joins after this
    if client.harness == "opencode":  # after an answer, a prompt gets a turn of its own
        step = client.call("glob", pattern="*")
    script = f"HOLD {first} {step}"
    # Before its first output, Claude Code would restart a typed turn with the prompt, rather than queue that.
    task = client.send(client.shell(f"echo {script}") if client.harness == "claude" else script)
    client.wait_model(first)
    wait_until("the delivery", task.via)
    with losing_hooks(client):
        client.prompt(f"HOLD {second} SAY private")
        time.sleep(3)  # until the client has queued it
        client.model.gates[first].set()
        client.wait_model(second)
    client.model.gates[second].set()
    assert task.result() == (3, [])
    assert task.output["messages"][0]["detail"] == END_DETAILS["typed"]


@pytest.mark.only("claude")
def test_a_task_that_restarts_the_operators_turn_does_not_get_its_reply(client):
    """Claude Code 2.1.359 sends both prompts under a new id, and runs no hook for the first turn's end."""
    client.wait_status("idle")
    client.prompt(f"HOLD {(gate := word())} {client.shell('true')}")
    client.wait_model(gate)
    task = client.send("SAY private", "--when", "now")
    task.via()
    client.model.gates[gate].set()
    assert task.result() == (3, [])
    assert task.output["messages"][0]["detail"] == END_DETAILS["typed"]
