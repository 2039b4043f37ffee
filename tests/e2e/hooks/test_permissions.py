"""Permission requests of fake agents, through the real hook program and the command line."""

import pytest

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call
from tests.support.e2e.hooked_agent import HookedAgent

both = pytest.mark.parametrize("kind", ["claude", "codex"])


@pytest.fixture(scope="module")
def host(room):
    with Fleet(None, "alpha", env={**room.env, "FLEETTRIO_CLIENTS_APPROVAL_WAIT_S": "600"}) as fleet:
        yield fleet["alpha"]


def blocked(room, host, name, kind="claude"):
    """Return an agent that asks for permission during a turn, and the request's id."""
    agent = HookedAgent.start(room, host, name, "--hold", kind=kind)
    agent.type("begin")
    agent.wait_turns(1)
    agent.open_dialog()
    agent.wait_status("blocked")
    wait_until("it is shown", lambda: (found := dialog_of(agent)) and found.request)
    dialog = host.ok("peek", name, "--json").json()["dialog"]
    assert "rm -r build" in dialog["text"]
    return agent, dialog["request"]


def dialog_of(agent):
    return call(agent.host, "peek", agent=agent.name).dialog


@both
@pytest.mark.parametrize(("verb", "event"), [("approve", "allowed"), ("deny", "denied")])
def test_decision_reaches_the_agent_without_a_keystroke(room, host, kind, verb, event):
    agent, request = blocked(room, host, f"{verb}-{kind}", kind)
    typed = agent.raw()
    host.ok(verb, agent.name, "--request", request)
    wait_until(f"it is {event}", lambda: agent.events(event))
    agent.wait_status("working")
    assert host.cli(verb, agent.name, "--request", request).code == 3
    assert agent.raw() == typed


@pytest.mark.parametrize(("kind", "key"), [("claude", "Enter"), ("claude", "Escape"), ("codex", "Escape")])
def test_answer_in_the_terminal_ends_the_request_and_its_hook(room, host, kind, key):
    agent, request = blocked(room, host, f"{key.lower()}-{kind}", kind)
    agent.key(key)
    (hook,) = wait_until("the hook exits", lambda: agent.hooks("PermissionRequest"))
    assert hook["out"] == ""
    wait_until("no dialog is shown", lambda: dialog_of(agent) is None)
    assert host.cli("deny", agent.name, "--request", request).code == 3


@pytest.mark.release_variants
@both
def test_daemon_restart_leaves_the_dialog_to_the_terminal(room, host, kind):
    agent, request = blocked(room, host, f"restart-{kind}", kind)
    host.kill()
    (hook,) = wait_until("the hook exits", lambda: agent.hooks("PermissionRequest"))
    assert (hook["code"], hook["out"]) == (0, "")
    host.up()
    agent.wait_screen("rm -r build")
    assert host.cli("approve", agent.name, "--request", request).code == 3
    assert not agent.events("allowed")


def test_detaching_an_agent_releases_its_hook_and_leaves_no_request_to_its_successor(room, host):
    agent, request = blocked(room, host, "detached", "codex")
    host.ok("detach", agent.name)
    (hook,) = wait_until("the hook exits", lambda: agent.hooks("PermissionRequest"))
    assert hook["out"] == ""
    host.ok("attach", "--name", agent.name, "--command", "true")
    assert dialog_of(agent) is None
    assert host.cli("approve", agent.name, "--request", request).code == 3


def test_an_agent_can_neither_see_nor_end_the_request_of_another(room, host):
    (agent, request), token = blocked(room, host, "guarded"), attach(host, "bystander")
    named = ("--request", request)
    for verb, *options in (("peek",), ("peek", "-f"), ("interrupt",), ("approve", *named), ("deny", *named)):
        refused = host.cli(verb, agent.name, *options, token=token)
        assert (refused.code, refused.text) == (3, "")
    assert dialog_of(agent).request == request
