"""The sender of a queued message sees the reason that the recipient's host has."""

import msgspec
import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.wire.envelope import Kind
from tests.support.core.builders import TRACE, agent, pair
from tests.support.core.claims import with_reader
from tests.support.core.views import view


def seen(world, msg_id):
    """Return the state, reason and detail at alpha once beta has checked its inboxes."""
    alpha, beta = world.hosts
    beta.wait(2.5)
    world.settle()
    shown = view(alpha, msg_id)
    assert shown.detail in shown.sentence
    return shown.state, shown.reason, shown.detail


def not_ready(beta, msg_id, why, status="idle"):
    beta.run(ev.AgentNotReady(beta.gid("worker"), msg_id, why, status))


def test_sender_follows_the_reason_for_every_queued_message():
    world, alpha, beta = pair()
    first = alpha.send("worker@beta")
    world.settle()
    for why in ("a draft", "copy mode"):
        not_ready(beta, first, why)
        assert seen(world, first) == ("waiting", "not-ready", why)
    second = alpha.send("worker@beta")
    world.settle()
    assert seen(world, second) == ("waiting", "not-ready", "copy mode")
    not_ready(beta, first, "the agent is working", "working")
    assert seen(world, first) == seen(world, second) == ("waiting", "", "")


def test_sender_learns_why_the_program_of_an_away_agent_failed_until_it_works():
    world, alpha, beta = pair()
    gid = beta.gid("worker")
    beta.run(ev.AgentSeen(gid, "away"))
    msg_id = alpha.send("worker@beta")
    world.settle()
    assert seen(world, msg_id) == ("waiting", "", "")
    beta.run(ev.AgentSeen(gid, "away", problem="no login"), ev.AgentNotReady(gid, msg_id, "exited", "away", True))
    assert seen(world, msg_id) == ("waiting", "not-ready", "worker is away: no login")
    beta.run(ev.AgentSeen(gid, "working"))
    assert seen(world, msg_id) == ("waiting", "", "")


@pytest.mark.parametrize("transport", ["process", "stream"])
def test_late_status_does_not_revive_a_detached_command(transport):
    _, _, beta = pair()
    entity = msgspec.structs.replace(agent("aide", "beta"), takes="push", transport=transport, pid=0, wakes=True)
    beta.run(ask.AttachRequested(beta.call(), entity), ask.DetachRequested(beta.call(), entity.gid, False))
    beta.run(ev.AgentSeen(entity.gid, "idle", observed=True))
    assert beta.gateway.roster.entities[entity.gid].status == "away"


def test_unchanged_reason_is_reported_once():
    world, alpha, beta = pair()
    msg_id = alpha.send("worker@beta")
    world.settle()
    for _ in range(5):
        not_ready(beta, msg_id, "a draft")
        beta.wait(2.5)
    (receipt,) = [publish for publish in beta.pop_publishes() if publish.envelope.kind == Kind.OUTCOME]
    assert not [action for action in beta.settle_publish(receipt) if hasattr(action, "envelope")]


def test_restarted_sender_gets_the_reason_again():
    world, alpha, beta = pair()
    msg_id = alpha.send("worker@beta")
    world.settle()
    not_ready(beta, msg_id, "a draft")
    seen(world, msg_id)
    alpha.start()
    alpha.open()
    beta.run(ev.HeartbeatDue())
    assert seen(world, msg_id) == ("waiting", "not-ready", "a draft")


@pytest.mark.parametrize(("name", "state"), [("worker", "waiting"), ("reader", "held")])
def test_sender_sees_a_later_pause_and_its_end(name, state):
    world, alpha, beta = with_reader()
    msg_id = alpha.send(f"{name}@beta")
    world.settle()
    assert seen(world, msg_id) == (state, "", "")
    for on, reason in ((True, "paused"), (False, "")):
        fields = {"sender": beta.gid("human"), "host": beta.name, "target": beta.gid(name), "on": on}
        beta.run(ask.PauseRequested(call=beta.call(), msg_id=beta.new_id(), trace_id=TRACE, **fields))
        assert seen(world, msg_id) == (state, reason, "")


def test_sender_sees_that_the_claim_is_undecided():
    world, alpha, beta = pair()
    msg_id = alpha.send("worker@beta", claim="issue-149")
    world.settle()
    beta.ready(msg_id, "worker")
    beta.pop_publishes()
    state, reason, detail = seen(world, msg_id)
    assert (state, reason, "issue-149" in detail) == ("waiting", "not-ready", True)


def test_agent_that_returns_as_a_pull_client_loses_its_old_reason_and_status():
    world, alpha, beta = pair()
    gid = beta.gid("worker")
    beta.run(ev.AgentSeen(gid, "away"))
    msg_id = alpha.send("worker@beta")
    world.settle()
    assert beta.gateway.why_queued(gid)[0]
    beta.run(ask.AttachRequested(beta.call(), agent("worker", "beta", takes="pull", transport="pull")))
    beta.run(ev.AgentNotReady(gid, msg_id, "the pane does not exist", "away", gone=True))  # from the old transport
    assert (beta.gateway.why_queued(gid)[0], beta.entities[gid].status) == ("", "idle")
    assert seen(world, msg_id) == ("held", "", "")
