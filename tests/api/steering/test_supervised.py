"""Who can reach a run's agent. `laptop` manages `box`, and `guest` has every other grant."""

from types import SimpleNamespace
from unittest import mock

import pytest

from fleettrio.cli.common.wait import worst_exit
from fleettrio.client.errors import CallFailed
from fleettrio.core.fleet import roster
from fleettrio.daemon import app
from fleettrio.daemon.methods.agents.delegates import Delegates
from fleettrio.testing.settling import settle, wait_reachable
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, send, take, wait_state
from tests.support.e2e.teams import grant
from tests.support.in_process import InProcessFleet

CONFIG = """
[timers]
beat_s = 0.5
[[profile]]
name = "recorder"
runtime = "process"
command = ["sh", "-c", "echo $FLEETTRIO_TOKEN > token; cat >> frames"]
roots = ["/"]
"""
REFUSED = ("failed", "not-authorised")


@pytest.fixture(scope="module")
def fleet():
    with (
        mock.patch.object(app, "Delegates", wraps=Delegates) as built,
        InProcessFleet("box", "laptop", "guest", more=CONFIG) as fleet,
    ):
        grant(fleet, "laptop", "manage:box", "pause")
        grant(fleet, "guest", "peek", "interrupt", "approve", "pause", "stop")
        executors = {made.args[0].gateway.settings.me.host: made.args[0] for made in built.call_args_list}
        fleet.delegates = Delegates(executors["box"])
        yield fleet


@pytest.fixture(scope="module")
def run(fleet, tmp_path_factory):
    """The agent `a` of `runner`, and an agent `other` on each host."""
    box = fleet["box"]
    folder = tmp_path_factory.mktemp("run")
    runner = fleet.portal.call(fleet.delegates.enrol, "runner", ["recorder"], folder, "laptop")
    wait_state(box, call(box, "spawn", runner, profile="recorder", name="a", cwd=str(folder)).message.msg_id, "ready")
    wait_reachable(box, "a", fleet)
    assert settled(box, send(box, "a", token=runner), runner).state == "injected"
    others = {host.name: attach(host, "other", groups=["all"]) for host in fleet}
    token = (folder / "token").read_text().strip()
    return SimpleNamespace(runner=runner, token=token, others=others, frames=folder / "frames")


def settled(host, view, token=None):
    return wait_state(host, view.msg_id, "injected", "ended", "done", "failed", token=token)


def refusal(host, method, token=None, /, **params):
    with pytest.raises(CallFailed) as refused:
        call(host, method, token, **params)
    return refused.value.reason


@pytest.mark.parametrize("restarts", [False, True])
def test_only_its_runner_and_managing_operators_can_send_to_it(fleet, run, restarts):
    if restarts:
        fleet["box"].stop()
        fleet["box"].up()
    senders = {f"{name}'s agent": (fleet[name], token) for name, token in run.others.items()}
    senders |= {f"{host.name}'s operator": (host, None) for host in fleet} | {"runner": (fleet["box"], run.runner)}
    run.frames.write_text("")
    outcomes = {}
    for name, (host, token) in senders.items():
        [view] = call(host, "send", token, to=["a@box"], body=f"<{name}>".encode(), wants_reply=False).messages
        view = settled(host, view, token)
        outcomes[name] = (view.state, view.reason)
    admitted = ["box's operator", "laptop's operator", "runner"]
    assert outcomes == {name: ("injected", "") if name in admitted else REFUSED for name in senders}
    assert [name for name in senders if f"<{name}>" in run.frames.read_text()] == admitted


@pytest.mark.parametrize(("sender", "is_older"), [("box", False), ("laptop", False), ("laptop", True)])
def test_a_broadcast_passes_it_by(fleet, run, sender, is_older):
    """An older host counts it as a member, and so must learn the outcome."""
    with mock.patch.object(roster, "ROLE", None if is_older else roster.ROLE):
        head = call(fleet[sender], "broadcast", body=b"<everybody>").messages[0]
    for host in fleet:
        assert [message.body for message in take(host, run.others[host.name])] == [b"<everybody>"]
    settle(fleet)
    views = call(fleet[sender], "wait", ids=[head.msg_id], until="delivered").messages
    shown = call(fleet[sender], "show", id=head.msg_id).messages
    assert [(view.state, view.reason) for view in shown if view.recipient == "a@box"] == [REFUSED] * is_older
    assert (bool(worst_exit(views)), "<everybody>" in run.frames.read_text()) == (is_older, False)


def test_it_is_in_no_pool(fleet, run):
    assert refusal(fleet["laptop"], "send", to=["a@box"], body=b"task", any=True) == "no-such-recipient"


@pytest.mark.parametrize(("near", "name"), [("box", "runner"), ("box", "other"), ("guest", "other")])
def test_its_requests_get_only_its_runners_responses_and_never_hang(fleet, run, near, name):
    box = fleet["box"]
    host = fleet[near]
    token = run.runner if name == "runner" else run.others[near]
    wait_until("it is listed", lambda: box.agent(f"{name}@{near}"))
    with host.client(token) as responder, box.client(run.token) as agent:
        responder.call("pull", {"listen": True})
        task = send(box, f"{name}@{near}", token=run.token, wants_reply=True)
        take(host, token)
        reply = responder.call("reply", {"re": task.msg_id, "body": b"<reply>"}).messages[0]
        replied = call(box, "wait", run.token, ids=[task.msg_id], until="answer")
        question = agent.call("ask", {"to": f"{name}@{near}", "body": b"which?", "limit_s": 0}).messages[0]
        responder.call("pull", {"wait_s": 30})
        answer = responder.call("answer", {"id": question.msg_id, "body": b"<answer>"}).messages[0]
        answered = agent.call("wait", {"ids": [question.msg_id], "until": "answer"})
    assert (replied.done, answered.done) == (True, True)
    if name == "runner":
        assert [(each.answers or each.stored)[0].body for each in (replied, answered)] == [b"<reply>", b"<answer>"]
        return
    assert [each.answers + each.stored for each in (replied, answered)] == [[], []]
    assert [each.messages[0].reason for each in (replied, answered)] == ["reply-failed", "not-authorised"]
    assert [settled(host, view, token).reason for view in (reply, answer)] == ["not-authorised"] * 2


def test_only_managing_operators_can_control_it(fleet, run):
    box, laptop, guest = fleet
    settle(fleet)
    wait_until("earlier turns have ended", lambda: call(box, "peek", agent="a@box").status == "idle")
    for host, token in ((box, run.others["box"]), (laptop, run.others["laptop"]), (guest, None)):
        for target in ("a@box", "runner@box"):
            assert call(host, "pause", token, target=target).hosts[-1].state == "failed"
        view = settled(host, call(host, "stop", token, target="a@box").message, token)
        assert (view.state, view.reason) == REFUSED
    assert call(guest, "peek", agent="a@box").status == "idle"
    assert refusal(guest, "interrupt", agent="a@box") == "not-granted"
    assert refusal(guest, "deny", agent="a@box", request="1") == "not-granted"
    assert refusal(laptop, "interrupt", agent="a@box") == "no-turn"
    for method in ("pause", "resume"):
        assert call(laptop, method, target="a@box").hosts[-1].state == "done"
