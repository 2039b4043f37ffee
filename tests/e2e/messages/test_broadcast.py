"""Broadcasts, sends to several recipients, and traces across three hosts."""

import base64
import functools
import json
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host, Outcome
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, inbox
from tests.support.e2e.forger import raw_client, valid_message
from tests.support.e2e.workers import attach_fake_agent

WORKERS = {"alpha": ("w1",), "beta": ("w2", "w3", "w4"), "gamma": ("w5", "w6", "w7")}


@pytest.fixture(scope="module")
def fleet(broker: BrokerNode, room: TmuxRoom) -> Iterator[Fleet]:
    with Fleet(broker, "alpha", "beta", "gamma", env=room.env) as fleet:
        yield fleet


@pytest.fixture(scope="module")
def lead(fleet: Fleet) -> str:
    """Attach a lead on alpha and seven workers in the group `crew`. Return the lead's token."""
    token = attach(fleet["alpha"], "lead")
    for host, names in WORKERS.items():
        for name in names:
            attach(fleet[host], name, role="worker", groups=["crew"], command=["cat"])
    return token


def _wait_for_agents(host: Host, *addresses: str) -> None:
    for address in addresses:
        wait_until(f"{host.name} sees {address}", functools.partial(host.agent, address))


def _member_states(shown: Any) -> dict[str, str]:
    members = [m for m in shown["messages"] if m["to"] and m["direction"] == "out" and not m["is_head"]]
    return {m["recipient"]: m["state"] for m in members}


@pytest.mark.release
def test_broadcast_counts_outcomes_of_all_recipients(fleet: Fleet, room: TmuxRoom, lead: str) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    busy = attach_fake_agent(room, beta, "busy", "--mode", "working")
    _wait_for_agents(alpha, "busy@beta", *(f"{name}@{host}" for host, names in WORKERS.items() for name in names))
    done = alpha.cli("broadcast", "all hands", "--wait=delivered", "--expires", "25", "--timeout", "90", token=lead)
    head, *members = done.text.splitlines()
    assert head.endswith("7 of 8 delivered, 1 expired"), done.text + done.err
    assert sorted(line.split()[0] for line in members if line.endswith("delivered")) == sorted(
        f"{name}@{host}" for host, names in WORKERS.items() for name in names
    )
    assert done.code == 4
    shown = alpha.ok("show", "@last", "--json", token=lead).json()
    assert shown["messages"][0]["sentence"] == "7 of 8 delivered, 1 expired"
    assert _member_states(shown)["busy@beta"] == "expired"
    traced = beta.ok("trace", shown["messages"][0]["trace_id"], "--json").json()["messages"]
    (summary,) = {m["sentence"] for m in traced if m["is_head"]}
    assert "alpha" in summary, "other hosts must refer to the sender's host for the totals"
    assert not any(character.isdigit() for character in summary)
    assert "7 of 8 delivered" in alpha.ok("inbox", "--sent", token=lead).text
    assert busy.turns() == []
    beta.ok("detach", "busy", "--forget")


def test_group_broadcast_skips_former_member_and_accepts_empty_group(fleet: Fleet, lead: str) -> None:
    alpha, gamma = fleet["alpha"], fleet["gamma"]
    gamma.ok("attach", "--name", "w7", "--role", "worker", "--no-group", "--command", "cat", "--take")
    wait_until("alpha sees that w7 left", lambda: (found := alpha.agent("w7@gamma")) and "crew" not in found.groups)
    done = alpha.cli("broadcast", "--group", "crew", "crew only", "--wait=delivered", "--timeout", "60", token=lead)
    assert done.text.splitlines()[0].endswith("crew: 6 of 6 delivered"), done.text + done.err
    assert "w7@gamma" not in done.text
    empty = alpha.ok("broadcast", "--group", "vacant", "is anybody there?", "--json", token=lead).json()
    (parent,) = empty["messages"]
    assert parent["is_head"]
    assert "vacant" in parent["sentence"]
    assert gamma.ok("inbox", "--all").text.count("crew only") == 0


def test_worker_may_not_broadcast(fleet: Fleet) -> None:
    beta = fleet["beta"]
    token = attach(beta, "w8", role="worker")
    done = beta.cli("broadcast", "listen to me", token=token)
    assert (done.code, "w8" in done.err, "worker" in done.err) == (3, True, True)
    beta.ok("detach", "w8", "--forget")


def test_replies_from_several_recipients_are_attributed_to_their_senders(fleet: Fleet, lead: str) -> None:
    alpha = fleet["alpha"]
    tokens = {}
    for host in ("beta", "gamma"):
        name = f"architect-{host}"
        tokens[name, host] = attach(fleet[host], name)
        _wait_for_agents(alpha, f"{name}@{host}")
    both = "architect-beta@beta,architect-gamma@gamma"
    asked = alpha.popen("send", both, "your plan?", "--wait", "--json", token=lead)
    for (name, host), token in tokens.items():
        pulled = fleet[host].ok("inbox", "--take", "--wait", "50", "--json", token=token).json()["messages"]
        fleet[host].ok("reply", pulled[0]["short"], f"the plan of {name}", token=token)
    out, err = asked.communicate(timeout=90)
    assert asked.returncode == 0, err
    answers = {a["sender"]: base64.b64decode(a["body"]).decode() for a in json.loads(out)["answers"]}
    assert answers == {f"{name}@{host}": f"the plan of {name}" for name, host in tokens}


def test_trace_orders_events_from_three_hosts_and_names_unresponsive_host(
    fleet: Fleet,
) -> None:
    """alpha delegates to beta, which asks alpha a question and delegates a subtask to gamma. Both tasks get replies."""
    alpha, beta, gamma = fleet["alpha"], fleet["beta"], fleet["gamma"]
    agents = {"chief": alpha, "boss": beta, "clerk": gamma}
    tokens = {name: attach(host, name) for name, host in agents.items()}
    _wait_for_agents(alpha, "boss@beta", "clerk@gamma")
    _wait_for_agents(beta, "chief@alpha", "clerk@gamma")

    def take(name: str) -> Any:
        taken = agents[name].ok("inbox", "--take", "--wait", "50", "--json", token=tokens[name])
        return taken.json()["messages"][0]

    delegated = alpha.popen("send", "boss@beta", "build it", "--wait", "--json", token=tokens["chief"])
    task = take("boss")
    with alpha.client(tokens["chief"]) as listener:
        listener.call("pull", {"listen": True, "id": "none"})  # the command may not have begun to wait
        asking = beta.popen("ask", "chief@alpha", "which one?", token=tokens["boss"])
        question = wait_until(
            "the question is at alpha", lambda: [m for m in inbox(alpha, tokens["chief"]) if m.kind == "ASK"]
        )[0]
        alpha.ok("answer", question.short, "the blue one", token=tokens["chief"])
    assert b"the blue one" in asking.communicate(timeout=90)[0]
    beta.ok("send", "clerk@gamma", "paint it blue", token=tokens["boss"])
    gamma.ok("reply", take("clerk")["short"], "painted", token=tokens["clerk"])
    take("boss")
    beta.ok("reply", task["short"], "built", token=tokens["boss"])
    assert b"YnVpbHQ=" in delegated.communicate(timeout=90)[0]

    final_steps = {("alpha", "answered"), ("beta", "answered"), ("beta", "told")}

    def complete_trace() -> Any:
        """Return the trace if every host has responded and the final steps are recorded."""
        trace = _trace(gamma, task["trace_id"])
        return trace if not trace["silent"] and final_steps <= _steps(trace) else None

    traced = wait_until("the trace is complete", complete_trace)
    kinds = [m["kind"] for m in traced["messages"] if m["direction"] == "out"]
    assert sorted(kinds) == ["ANSWER", "ASK", "REPLY", "REPLY", "SEND", "SEND"]
    # The order is causal. Unrelated messages are ordered by clock, which is only as accurate as heartbeat latency.
    assert kinds[0] == "SEND"
    assert kinds.index("ASK") < kinds.index("ANSWER")
    assert {line["host"] for line in traced["journal"]} == {"alpha", "beta", "gamma"}
    steps = [(line["host"], line["what"]) for line in traced["journal"] if line["msg_id"] == task["msg_id"]]
    # `confirmed` may be missing: the broker's confirm is ignored if a receipt from beta arrives first.
    assert {("beta", "offered"), ("beta", "told"), ("alpha", "answered")} <= set(steps)
    assert steps.index(("alpha", "accepted")) < steps.index(("beta", "waiting")) < steps.index(("beta", "drained"))

    past = {"ts": task["ts"] - 60_000, "expiresAt": task["ts"] - 50_000}
    refused = valid_message(alpha, task["gid"], b"too late", traceId=task["trace_id"], **past)
    with raw_client(fleet) as raw:
        refused.send(raw)
    shown = wait_until("the refusal is in the trace", lambda: _refusals(gamma, task["trace_id"]))
    assert [(line["host"], line["reason"]) for line in shown] == [("beta", "expired")]
    # Retry, because a host that is busy for two seconds is left out as unresponsive.
    wait_until("the refusal is printed", lambda: "refused" in gamma.ok("trace", task["trace_id"]).text)

    beta.stop()
    done = wait_until("only beta is unresponsive", lambda: _trace_without_beta(gamma, task["trace_id"]))
    assert "boss@beta" in done.text
    beta.up()


def _trace_without_beta(host: Host, trace_id: str) -> Outcome | None:
    done = host.ok("trace", trace_id)
    return done if "beta" in done.err and "alpha" not in done.err else None


def _trace(host: Host, trace_id: str) -> Any:
    return json.loads(msgspec.json.encode(call(host, "trace", id=trace_id, local=False)))


def _refusals(host: Host, trace_id: str) -> list[Any]:
    return [line for line in _trace(host, trace_id)["journal"] if line["what"] == "refused"]


def _steps(traced: Any) -> set[tuple[str, str]]:
    return {(line["host"], line["what"]) for line in traced["journal"]}
