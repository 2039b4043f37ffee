"""Only an operator allows what an ACP program asks for, and a decision counts once."""

import pytest

from fleettrio.client.connection import CallFailed
from fleettrio.core.model.endings import END_DETAILS
from fleettrio.errors import FAILED
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, inbox, take, wait_state
from tests.support.e2e.steering import refusal


def announcement(host, agent):
    """Wait for the message that announces the agent's request, without taking it."""
    wanted = ("SEND", agent.name)
    found = wait_until(
        "it asks", lambda: [one for one in inbox(host) if (one.kind, one.sender.split("@")[0]) == wanted]
    )
    return found[0].msg_id


def test_approval_runs_the_command_once_even_across_a_daemon_restart(make, host):
    agent = make().started()
    result = agent.task("run make-all")
    request, message = agent.request(), announcement(host, agent)
    assert "command: make-all" in request.text
    agent.wait_status("blocked")
    host.kill()
    host.up()
    assert agent.request() == request
    host.ok("approve", agent.name)
    assert result() == (0, "ran make-all")
    assert refusal(host, "approve", agent=agent.name, request=request.request).reason == "no-request"
    assert agent.decisions() == ["make-all allow_once"]
    wait_state(host, message, "recalled")


def test_a_reply_selects_an_option_by_its_kind(agent, host):
    replies = {"1": "allow_once", "Yes.": "allow_once", "2": "reject_once", "3": "allow_always", "why?": "reject_once"}
    for reply, kind in replies.items():
        result = agent.task("run it")
        message = announcement(host, agent)
        take(host, None)
        sent = call(host, "reply", re=message, body=reply.encode()).messages[0].msg_id
        assert result()[0] == (0 if kind.startswith("allow") else FAILED)
    assert agent.decisions() == [f"it {kind}" for kind in replies.values()]
    wait_until("the unclear reply is explained", lambda: any(one.re == sent for one in inbox(host)))


@pytest.mark.release
def test_a_reply_counts_after_a_daemon_restart(make, host):
    agent = make().started()
    result, message = agent.task("run it"), announcement(host, agent)
    host.kill()
    host.up()
    call(host, "reply", re=message, body=b"1")
    assert result() == (0, "ran it")
    assert agent.ask("history") == (0, "run it,history")


def test_an_agent_cannot_allow_a_request_and_a_denial_reaches_the_sender(agent, host):
    token = attach(host, "bystander")
    result, request = agent.task("imitate rm"), agent.request()
    assert refusal(host, "approve", token, agent=agent.name, request=request.request).reason == "not-a-person"
    with pytest.raises(CallFailed):
        call(host, "reply", token, re=announcement(host, agent), body=b"1")
    call(host, "deny", agent=agent.name, request=request.request)
    code, detail = result()
    assert (code, "refused" in detail, agent.decisions()) == (FAILED, True, ["rm reject_once"])


def test_a_timeout_refuses(make):
    agent = make().started("--approval-timeout", "0.2s")
    assert agent.ask("run it")[0] == FAILED
    assert agent.decisions() == ["it reject_once"]


def test_an_interrupt_cancels_the_request_and_late_decisions_touch_no_other(make, host):
    agent = make().started()
    first, request = agent.task("run one"), agent.request()
    announcement(host, agent)
    (message,) = [one for one in take(host, None) if agent.name in one.sender]
    call(host, "interrupt", agent=agent.name)
    assert first() == (FAILED, END_DETAILS["interrupt"])
    second, later = agent.task("run two"), agent.request(other_than=request.request)
    assert refusal(host, "approve", agent=agent.name, request=request.request).reason == "request-changed"
    late = call(host, "reply", re=message.msg_id, body=b"1").messages[0].msg_id
    wait_until("the operator is notified", lambda: any(one.re == late for one in inbox(host)))
    call(host, "deny", agent=agent.name, request=later.request)
    assert second()[0] == FAILED
    assert agent.decisions() == ["one cancelled", "two reject_once"]
    assert agent.ask("history") == (0, "run one,run two,history")


@pytest.mark.release_variants
@pytest.mark.parametrize("is_running", [False, True])
def test_an_approval_after_a_reboot_does_not_reach_the_model(make, host, is_running):
    agent = make("resume").started()
    result = agent.task("run one")
    announcement(host, agent)
    (message,) = [one for one in take(host, None) if agent.name in one.sender]
    host.stop()
    agent.kill()
    host.up()
    assert result()[0] == FAILED
    if is_running:
        assert agent.ask("say hello") == (0, "hello")
    late = call(host, "reply", re=message.msg_id, body=b"yes").messages[0].msg_id
    wait_until("the operator is notified", lambda: any(one.re == late for one in inbox(host)))
    agent.kill()
    assert agent.ask("history") == (0, "run one," + "say hello," * is_running + "history")
    assert sum(one.re == late for one in inbox(host)) == 1


def test_parallel_requests_are_decided_one_by_one(agent, host):
    result, first = agent.task("both one two"), agent.request()
    call(host, "deny", agent=agent.name, request=first.request)
    call(host, "approve", agent=agent.name, request=agent.request(other_than=first.request).request)
    code, answer = result()
    assert (code, answer.startswith("ran two"), "refused" in answer) == (0, True, True)


def test_approve_and_deny_never_add_a_rule(agent, host):
    result, request = agent.task("always it"), agent.request()
    assert refusal(host, "approve", agent=agent.name, request=request.request).reason == "not-decidable"
    call(host, "deny", agent=agent.name, request=request.request)
    assert (result()[0], agent.decisions()) == (FAILED, ["it cancelled"])
