"""Agents delegate across two hosts with the default grants and limits, and a loop is still held."""

import secrets
import subprocess
import sys

import pytest

from fleettrio.client.connection import CallFailed
from fleettrio.testing.hosts import end_process
from tests.support.e2e.calls import attach, call, send, take
from tests.support.e2e.mcp_clients import raw_mcp_client
from tests.support.in_process import InProcessFleet

CALLS = 60
"""More than the default budget of a conversation, its greatest depth and the bursts of the rate limits."""
WORKER = """
import fleettrio
for message in fleettrio.connect().inbox():
    message.reply("done")
"""


def new_agent(host, seen_from, name="", **fields):
    """Attach an agent, and return its address and token."""
    name = name or f"a{secrets.token_hex(3)}"
    return f"{name}@{host.name}", attach(host, name, seen_from=seen_from, **fields)


@pytest.fixture
def lead_and_worker(fleet):
    """Return the token of a lead that the operator has given a task, and the address of a worker on another host."""
    alpha, beta = fleet["alpha"], fleet["beta"]
    (lead, lead_token), (worker, worker_token) = new_agent(alpha, beta), new_agent(beta, alpha)
    send(alpha, lead, "fix every issue")
    take(alpha, lead_token)
    process = subprocess.Popen([sys.executable, "-P", "-c", WORKER], env={**beta.env, "FLEETTRIO_TOKEN": worker_token})
    yield lead_token, worker
    end_process(process)


def test_lead_makes_many_calls_from_the_command_line(fleet, lead_and_worker):
    token, worker = lead_and_worker
    for _ in range(CALLS):
        done = fleet["alpha"].ok("send", worker, "next", "--wait", "--timeout", "60s", "--json", token=token)
        assert [answer["text"] for answer in done.json()["answers"]] == ["done"]


@pytest.mark.parametrize("polls", [False, True])
def test_lead_makes_many_calls_through_mcp(fleet, lead_and_worker, polls):
    token, worker = lead_and_worker
    with raw_mcp_client(fleet["alpha"], token) as client:
        client.initialize()
        for _ in range(CALLS):
            result = client.call("fleet_send", to=worker, text="next", wait="no" if polls else "answer")
            if polls:
                result = client.call("fleet_poll", re=[result["structuredContent"]["sent"][0]["id"]], wait_s=50)
            assert len(result["structuredContent"]["messages"]) == 1, result


def test_budget_survives_restarts_and_the_waiting_caller_is_told_of_the_hold(fleet):
    alpha, beta = fleet["alpha"], fleet["beta"]
    (one, one_token), (two, two_token) = new_agent(alpha, beta), new_agent(beta, alpha)
    trace_id = alpha.ok("send", one, "discuss", "--budget", "4", "--json").json()["trace_id"]
    take(alpha, one_token)
    for host in (alpha, beta):
        host.stop()
        host.up()
    fleet.wait_heard()
    for method, params in (("send", {"to": [two], "body": b"more"}), ("resume", {"target": trace_id})):
        with pytest.raises(CallFailed) as refused:
            call(alpha, method, one_token, budget=99, **params)
        assert (refused.value.exit_code, refused.value.reason) == (3, "not-a-person")
    assert alpha.cli("resume", one, "--budget", "99").code == 2
    for number in range(2):
        send(alpha, two, f"point {number}", token=one_token)
        take(beta, two_token)
        send(beta, one, f"objection {number}", token=two_token)
        take(alpha, one_token)

    task = send(alpha, two, "last point", token=one_token)
    waited = call(alpha, "wait", one_token, ids=[task.msg_id], limit_s=50)
    assert [(view.state, view.reason) for view in waited.messages] == [("held", "loop")]
    with alpha.popen("wait", task.msg_id, token=one_token) as waiting:
        assert any(b"fleettrio resume" in line and b"beta" in line for line in waiting.stderr)
        assert alpha.cli("resume", task.msg_id).code == 3  # beta holds it, and has granted alpha nothing
        beta.ok("resume", task.msg_id)
        take(beta, two_token)
        call(beta, "reply", two_token, re=task.msg_id, body=b"agreed")
        assert b"agreed" in waiting.communicate(timeout=60)[0]
    assert beta.cli("resume", task.msg_id).code == 3  # alpha refuses, and nothing is released


def test_limits_are_settings():
    with InProcessFleet("solo", standalone=True, more="[loops]\nrepeats = 2\n") as fleet:
        host = fleet["solo"]
        (_, token), (other, _) = new_agent(host, None), new_agent(host, None)
        assert [send(host, other, "again", token=token).reason for _ in range(2)] == ["", "loop"]
