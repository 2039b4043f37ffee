"""`peek` gives the time at which each real client last started or ended a tool, whatever its screen shows."""

import contextlib
import time

import pytest

from fleettrio.testing.waiting import wait_until
from tests.real.acp import AcpClient
from tests.real.clients import Client, as_stream, fleet, word
from tests.real.model import RESULT, Model

QUIET_S = 4
"""Longer than the interval to which the opencode plugin and the ACP adapter limit their reports."""


@pytest.fixture(params=["claude", "codex", "opencode", "claude-stream", "claude-acp"])
def client(request):
    route = request.param
    with fleet(None, "desk") as hosts, Model() as model, contextlib.ExitStack() as stack:
        if route == "claude-acp":
            client = stack.enter_context(AcpClient(route, hosts["desk"], model).detached_afterwards())
            assert client.start() == 0
        else:
            client = Client(route.removesuffix("-stream"), hosts["desk"], model)
            stack.enter_context(as_stream(client) if route == "claude-stream" else client.running("launch", ""))
        yield client


def test_tool_is_activity_when_it_starts_and_ends_but_not_while_it_runs(client):
    def peek():
        return client.host.ok("peek", client.name, "--json").json()

    def has_begun():
        if (peek()["dialog"] or {}).get("request"):
            client.host.cli("approve", client.name)
        return (client.work / "began").exists()

    command = "touch began; until test -e go; do sleep 0.2; done"
    is_codex = client.harness == "codex"
    call = client.call("exec_command", cmd=command, yield_time_ms=30_000) if is_codex else client.shell(command)
    first = word()
    last = word()
    client.model.reactions += [(RESULT, f"HOLD {last} SAY {last}")]
    task = client.send(f"HOLD {first} {call}")
    client.wait_model(first)
    time.sleep(QUIET_S)
    started_at = int(time.time() * 1000)
    assert 0 < peek()["active_at"] < started_at
    client.model.gates[first].set()
    wait_until("the command runs", has_begun)
    wait_until("its start counts", lambda: peek()["active_at"] >= started_at)
    wait_until("nothing else counts", lambda: time.time() - peek()["active_at"] / 1000 > QUIET_S)
    ended_at = int(time.time() * 1000)
    (client.work / "go").touch()
    wait_until("its end counts", lambda: peek()["active_at"] >= ended_at)
    client.model.gates[last].set()
    assert task.result() == (0, [(last, True)])
