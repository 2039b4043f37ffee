"""A fresh task reaches the model without any earlier one, and never at the cost of the operator's work."""

import contextlib
import re

import pytest

from fleettrio.core.model.rows import NOT_FRESH
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.harness import load_harness
from tests.real.acp import PROGRAMS, AcpClient
from tests.real.clients import Client, as_stream, fleet, word
from tests.real.harnesses import TERMINALS
from tests.real.model import Model


@pytest.fixture
def desk():
    with fleet(None, "desk") as hosts, Model() as model:
        yield hosts["desk"], model


def run(client, *options, after=()):
    """Delegate a task, check that the model's request has none of the words `after`, and return its own word."""
    text = word()
    assert client.send(f"SAY {text}", *options).result() == (0, [(text, True)])
    assert len(client.model.saw(f"SAY {text}")) == 1
    assert text in client.model.conversation
    assert [earlier for earlier in after if earlier in client.model.conversation] == []
    return text


def assert_renews(client, script="REPLY tool", answer=("tool", False)):
    """After a failed task too, the agent keeps its tools, is briefed again and needs no withdrawal."""
    first = run(client, "--fresh")
    second = run(client)
    assert first in client.model.conversation
    failed = client.send("FAIL now")
    assert failed.result() == (3, [])
    assert client.send(script, "--fresh").result() == (0, [answer])
    assert [earlier for earlier in (first, second, failed.id) if earlier in client.model.conversation] == []
    assert "may not be watching" in client.model.conversation
    return run(client, "--fresh", after=[script])


def assert_refuses(client):
    request = client.send(f"SAY {(text := word())}", "--fresh")
    assert request.result() == (3, [])
    assert [(one["state"], one["reason"]) for one in request.output["messages"]] == [("failed", NOT_FRESH)]
    assert not client.model.saw(text)


def type_prompt(client):
    client.wait_status("idle")
    client.prompt(f"SAY {(text := word())}")
    client.wait_model(text)
    wait_until("the turn ends", lambda: client.screen().count(text) > 1)
    client.wait_status("idle")
    return text


def restart(host):
    host.stop()
    host.up()


@pytest.mark.parametrize("harness", TERMINALS)
def test_a_client_in_a_terminal(desk, harness):
    with Client(harness, *desk).running("launch") as client:
        last = assert_renews(client)

        client.wait_status("idle")
        client.draft(load_harness(harness).new_command)  # as if the daemon had died before Enter
        last = run(client, "--fresh", after=[last])

        client.wait_status("idle")
        client.draft(draft := word())
        request = client.send("SAY waited", "--fresh")
        if harness == "qwen":  # its input file passes the draft
            client.wait_model("SAY waited")
        else:
            wait_until("it waits", lambda: "draft" in client.host.ok("show", request.id).text)
        assert draft in client.screen()
        client.keys(*["BSpace"] * len(draft))
        assert request.result() == (0, [("waited", True)])
        assert last not in client.model.conversation

        typed = type_prompt(client)
        restart(client.host)
        assert_refuses(client)
        run(client)
        assert typed in client.model.conversation

        client.wait_status("idle")
        client.prompt(client.facts.clear)
        new = load_harness(harness).new_screen or re.compile("")
        wait_until("it is cleared", lambda: typed not in (screen := client.screen().rstrip()) and new.search(screen))
        run(client, "--fresh", after=[typed])


@pytest.mark.clients("codex")
def test_a_screen_that_was_only_wiped_gives_no_false_success(desk):
    with Client("codex", *desk).running("launch") as client:
        type_prompt(client)
        client.wait_screen("Worked for")  # until then the key is disabled
        client.keys("C-l")
        wait_until("the screen is wiped", lambda: load_harness("codex").new_screen.search(client.screen().rstrip()))
        request = client.send("SAY old", "--fresh")
        assert request.result() == (3, [])
        assert request.output["messages"][0]["reason"] == NOT_FRESH
        assert_refuses(client)


@pytest.mark.clients("claude")
def test_a_background_command_of_an_earlier_task_does_not_answer(desk):
    with Client("claude", *desk).running("launch", "--allowedTools Bash") as client:
        flag, gate = client.work / word(), word()
        script = client.call("Bash", command=f"until [ -e {flag} ]; do sleep 0.1; done", run_in_background=True)
        earlier = client.send(script)
        wait_until("it is pending", lambda: "background" in client.host.ok("show", earlier.id).text)
        request = client.send(f"HOLD {gate} SAY fresh", "--fresh")
        wait_until("it waits", lambda: "open task" in client.host.ok("show", request.id).text)
        client.host.ok("cancel", earlier.id, "--interrupt")
        assert earlier.result() == (3, [])
        client.wait_model(gate)
        assert script not in client.model.conversation
        flag.touch()
        client.model.gates[gate].set()
        assert request.result() == (0, [("fresh", True)])
        run(client, "--fresh", after=[gate, script])


@pytest.mark.parametrize("harness", ["pi", "copilot"])
def test_the_setting_of_a_profile(desk, harness):
    with Client(harness, *desk).spawned('auto"\nfresh = true\nrole = "worker') as client:
        first = run(client)
        restart(client.host)
        run(client, after=[first])


@pytest.mark.parametrize("route", [*(f"{program} by acp" for program in PROGRAMS), "claude as a stream"])
def test_a_program_that_the_daemon_runs(desk, route):
    with contextlib.ExitStack() as stack:
        if route.endswith("acp"):
            client = stack.enter_context(AcpClient(route.split()[0], *desk).detached_afterwards())
            assert client.start("--no-wait") == 0
        else:
            client = Client("claude", *desk)
            stack.callback(client.end_processes)
            stack.enter_context(as_stream(client))
        offers_tools = client.harness not in ("claude", "qwen")  # these make the model search for them
        assert_renews(client, client.call("fleet_list") if offers_tools else "SAY done", ("done", True))
