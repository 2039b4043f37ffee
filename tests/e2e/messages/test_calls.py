"""Agents delegate and review across two hosts with the default grants and limits, and a loop is still held."""

import secrets
import subprocess
import sys

import pytest

from fleettrio.client.connection import CallFailed
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import end_process
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, inbox, send, take
from tests.support.e2e.mcp_clients import raw_mcp_client

CALLS = 200
WORKER = """
import fleettrio
for message in fleettrio.connect().inbox():
    message.reply("done")
"""
REVIEWER = """
import re, sys, fleettrio
turn, last = map(int, re.search(r"turn (\\d+) of (\\d+)", sys.stdin.read()).groups())
fleettrio.connect().send(sys.argv[1] if turn < last else "human@alpha", f"turn {turn + 1} of {last}")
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


@pytest.fixture
def reviewers(fleet):
    """Attach two push agents that pass a turn back and forth, and return the address and token of each."""
    alpha, beta = fleet["alpha"], fleet["beta"]
    name = f"r{secrets.token_hex(3)}"
    return [
        new_agent(host, other, name, command=[sys.executable, "-P", "-c", REVIEWER, f"{name}@{other.name}"])
        for host, other in ((alpha, beta), (beta, alpha))
    ]


def held_turn(host, token):
    """Wait until the loop guard holds a turn of the review, and return its number and its trace."""
    (held,) = wait_until("a turn is held", lambda: [view for view in inbox(host, token) if view.reason == "loop"], 240)
    return int(held.preview.split()[1]), held.trace_id


def test_lead_makes_200_calls_from_the_command_line(fleet, lead_and_worker):
    token, worker = lead_and_worker
    for _ in range(CALLS):
        done = fleet["alpha"].ok("send", worker, "next", "--wait", "--timeout", "60s", "--json", token=token)
        assert [answer["text"] for answer in done.json()["answers"]] == ["done"]


@pytest.mark.parametrize("polls", [False, True])
def test_lead_makes_200_calls_through_mcp(fleet, lead_and_worker, polls):
    token, worker = lead_and_worker
    with raw_mcp_client(fleet["alpha"], token) as client:
        client.initialize()
        for _ in range(CALLS):
            result = client.call("fleet_send", to=worker, text="next", wait="no" if polls else "answer")
            if polls:
                result = client.call("fleet_poll", re=[result["structuredContent"]["sent"][0]["id"]], wait_s=50)
            assert len(result["structuredContent"]["messages"]) == 1, result


def test_review_of_30_turns_finishes_unattended(fleet, reviewers):
    alpha = fleet["alpha"]
    send(alpha, reviewers[0][0], "turn 0 of 30")
    wait_until("the review reports back", lambda: inbox(alpha), 240)
    assert [message.body for message in take(alpha, None)] == [b"turn 31 of 30"]


def test_endless_review_is_held_at_each_budget(fleet, reviewers):
    alpha, beta = fleet["alpha"], fleet["beta"]
    (first, first_token), (_, second_token) = reviewers
    send(alpha, first, "turn 0 of 1000")
    turn, trace_id = held_turn(beta, second_token)
    assert turn == 1 + 50
    beta.ok("resume", trace_id, "--budget", "5")  # alpha refuses the request, and learns the budget from a message
    assert held_turn(alpha, first_token)[0] == turn + 5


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
    with Fleet(None, "solo", more="[loops]\nrepeats = 2\n") as fleet:
        host = fleet["solo"]
        (_, token), (other, _) = new_agent(host, None), new_agent(host, None)
        assert [send(host, other, "again", token=token).reason for _ in range(2)] == ["", "loop"]
