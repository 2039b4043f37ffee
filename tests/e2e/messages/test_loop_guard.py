"""The loop guard, pausing, poison messages and safe mode, on two hosts."""

import re
import time
from collections.abc import Iterator
from typing import Any

import pytest

from fleettrio.client.connection import CallFailed
from fleettrio.schema import MessageView, Send, SendResult
from fleettrio.schema.pauses import Pause
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND, Host, Outcome
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import (
    AFTER_INJECTED,
    attach,
    failing_checks,
    view,
    wait_injected,
    wait_state,
)

SAFE_MODE = "safe mode"
"""The name of the doctor check."""
LOOP_TIMEOUT_S = 240.0
"""Generous, because every exchange starts several processes and can take seconds on a busy machine."""
RESPONDER_SCRIPT = 'cat > /dev/null; while echo $$ | "$@" send "$0" -; [ $? = 8 ]; do :; done'
"""Retries on exit code 8, because the daemon drops its connection to a broker that stalls for a few seconds."""


@pytest.fixture(scope="module")
def fleet(broker: BrokerNode) -> Iterator[Fleet]:
    """Start alpha and beta. Only alpha has the `pause` grant."""
    with Fleet(broker, "alpha", "beta", env={"FLEETTRIO_LIMITS_DEATHS": "3", "FLEETTRIO_LOOPS_BUDGET": "8"}) as fleet:
        fleet.add(fleet["alpha"], "--grants", "send,ask,reply,broadcast,report,pause")
        fleet.carry(fleet["beta"])
        yield fleet


def attach_responder(host: Host, name: str, to: str) -> None:
    """Attach an agent that responds to every message by sending a new one to `to`."""
    attach(host, name, command=["sh", "-c", RESPONDER_SCRIPT, to, *COMMAND])


def send_until_accepted(host: Host, to: str, body: bytes) -> MessageView:
    """Send a message, retrying if it fails because the broker stalled."""

    def sent() -> MessageView | None:
        with host.client() as client:
            result: SendResult = client.call("send", Send(to=[to], body=body))
        return None if result.messages[0].state == "failed" else result.messages[0]

    return wait_until(f"a message to {to} is sent", sent)


def latency(host: Host, to: str) -> float:
    """Return the seconds from send to delivery receipt, as the best of three attempts."""
    durations = []
    for number in range(3):
        started = time.monotonic()
        sent = send_until_accepted(host, to, f"ping {number} {started}".encode())
        wait_injected(host, sent.msg_id)
        durations.append(time.monotonic() - started)
    return min(durations)


def loop_problems(*hosts: Host) -> list[str]:
    """Return the status problems that name both looping agents."""
    problems = [problem for host in hosts for problem in host.status().problems]
    return [problem for problem in problems if "one@alpha" in problem and "two@beta" in problem]


def _alarm_count(*hosts: Host) -> int:
    return sum(host.log.count('"event": "loop"') for host in hosts)


def test_reply_loop_is_held_with_one_alarm_and_does_not_block_other_agents(fleet: Fleet) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    beta.ok("attach", "--name", "bystander", "--command", "true")
    wait_until("alpha sees the bystander", lambda: alpha.agent("bystander@beta"))
    before = latency(alpha, "bystander@beta")
    attach_responder(alpha, "one", "two@beta")
    attach_responder(beta, "two", "one@alpha")
    wait_until("the hosts see both agents", lambda: alpha.agent("two@beta") and beta.agent("one@alpha"))
    send_until_accepted(alpha, "two@beta", b"begin")
    wait_until("the loop is held", lambda: loop_problems(alpha, beta), LOOP_TIMEOUT_S)
    wait_until("the alarm is in the log", lambda: _alarm_count(alpha, beta))
    assert (len(loop_problems(alpha, beta)), _alarm_count(alpha, beta)) == (1, 1)
    held = alpha if loop_problems(alpha) else beta
    assert latency(alpha, "bystander@beta") < max(10 * before, 60.0), "the loop delayed an unrelated message"
    assert "fleettrio resume" in held.status().next_step
    alpha.ok("resume", "--all")
    wait_until(
        "the resumed loop is held again",
        lambda: _alarm_count(alpha, beta) == 2 and loop_problems(alpha, beta),
        LOOP_TIMEOUT_S,
    )
    for host, name in ((alpha, "one"), (beta, "two")):
        host.ok("detach", name, "--forget")


def test_remote_pause_survives_restart_and_holds_messages_until_resumed(fleet: Fleet) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    beta.ok("attach", "--name", "quiet", "--command", "true")
    wait_until("alpha sees the agent", lambda: alpha.agent("quiet@beta"))
    # Retry, because a busy host may confirm only after the command has returned.
    wait_until(
        "both hosts confirm", lambda: _confirming_hosts(alpha.ok("pause", "quiet@beta", "--json")) == {"alpha", "beta"}
    )
    sent = send_until_accepted(alpha, "quiet@beta", b"later")
    wait_until("the message is queued", lambda: beta.agent("quiet@beta").waiting == 1)  # type: ignore[union-attr]
    quiet = beta.agent("quiet@beta")
    assert quiet is not None
    assert quiet.paused == "human@alpha"
    assert "fleettrio resume quiet@beta" in " ".join(beta.ok("show", sent.short).text.split())
    assert "human@alpha" in view(beta, sent.msg_id).sentence
    assert any("quiet@beta" in problem and "human@alpha" in problem for problem in beta.status().problems)
    beta.stop()
    beta.up()
    assert view(alpha, sent.msg_id).state == "waiting"
    alpha.ok("resume", "quiet@beta")
    wait_injected(alpha, sent.msg_id)


def _confirming_hosts(outcome: Outcome) -> set[str]:
    return {host["host"] for host in outcome.json()["hosts"] if host["state"] == "done"}


def _wait_for_refusal(host: Host, *command: str) -> tuple[int, dict[str, Any]]:
    """Repeat a command until alpha refuses it for a missing grant. Return the exit code and each host's result."""

    def attempt() -> tuple[int, dict[str, Any]] | None:
        done = host.cli(*command, "--json")
        results = {result["host"]: result for result in done.json()["hosts"]}
        return (done.code, results) if re.search(r"host grant \S+ pause", results["alpha"]["sentence"]) else None

    return wait_until("alpha refuses the request", attempt)


def test_remote_pause_requires_grant_and_agent_may_not_resume(fleet: Fleet) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    for target in ("human@alpha", "alpha"):  # alpha refuses, but beta still pauses messages from the target
        code, results = _wait_for_refusal(beta, "pause", target)
        assert (code, results["alpha"]["state"], results["beta"]["state"]) == (3, "failed", "done")
        assert target in results["beta"]["sentence"]
    code, results = _wait_for_refusal(beta, "resume", "--all")
    assert (code, results["alpha"]["state"]) == (3, "refused")
    token = attach(alpha, "helper")
    alpha.ok("pause", "helper", token=token)
    with alpha.client(token) as client, pytest.raises(CallFailed) as refused:
        client.call("resume", Pause(target="helper"))
    assert (refused.value.exit_code, refused.value.reason) == (3, "not-a-person")
    alpha.ok("resume", "helper")


def crash_on(beta: Host, msg_id: str) -> None:
    """Start beta and wait until it crashes while handling the given message."""
    beta.begin({"FLEETTRIO_FAILPOINT": f"handling@{msg_id[-8:]}"})
    beta.wait_end()


def test_message_that_crashes_daemon_twice_is_dead_lettered_and_others_are_delivered(fleet: Fleet) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    beta.ok("attach", "--name", "victim", "--command", "true")
    wait_until("alpha sees the agent", lambda: alpha.agent("victim@beta"))
    beta.stop()
    before = send_until_accepted(alpha, "victim@beta", b"before")
    poison = send_until_accepted(alpha, "victim@beta", b"poison")
    after = send_until_accepted(alpha, "victim@beta", b"after")
    crash_on(beta, poison.msg_id)
    crash_on(beta, poison.msg_id)
    beta.up({"FLEETTRIO_FAILPOINT": f"handling@{poison.msg_id[-8:]}"})
    failed = wait_state(alpha, poison.msg_id, "failed")
    assert "crash-suspect" in failed.reason
    wait_state(
        alpha, before.msg_id, "injected", "unconfirmed", *AFTER_INJECTED
    )  # a crash may have interrupted its delivery
    wait_injected(alpha, after.msg_id)
    assert '"event": "crash suspect dead-lettered"' in beta.log
    assert beta.status().broker == "connected"


@pytest.mark.release
def test_three_unrelated_crashes_enable_safe_mode_until_operator_clears_it(fleet: Fleet) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    beta.ok("attach", "--name", "another", "--command", "true")
    wait_until("alpha sees the agent", lambda: alpha.agent("another@beta"))
    beta.stop()
    sent = []
    for number in range(3):
        sent.append(send_until_accepted(alpha, "another@beta", f"number {number}".encode()))
        crash_on(beta, sent[-1].msg_id)
    beta.begin()
    wait_until("the daemon accepts connections", beta.broker_state)
    assert beta.cli("status").code in (0, 3)
    status = beta.status()
    (reason,) = _safe_mode_problems(beta)
    assert "3" in reason.split(), "the problem must state the number of crashes"
    assert any(reason in problem for problem in status.problems)
    assert (status.broker, SAFE_MODE in status.broker_detail) == ("kept-off", True)
    assert SAFE_MODE in " ".join(beta.cli("send", "human@alpha", "not now").err.split())
    assert "fleettrio doctor --fix safe" in status.next_step
    beta.ok("send", "another", "local delivery still works")
    assert beta.cli("doctor").code == 3
    beta.stop()
    beta.begin()
    wait_until("the daemon is still in safe mode", lambda: beta.broker_state() and _safe_mode_problems(beta))
    beta.ok("doctor", "--fix", "safe")
    beta.wait_broker("connected")
    for message in sent:  # a crash may have interrupted the delivery of the previous message
        wait_state(alpha, message.msg_id, "injected", "unconfirmed", *AFTER_INJECTED)


def _safe_mode_problems(host: Host) -> list[str]:
    return [check.detail for check in failing_checks(host) if check.name == SAFE_MODE]
