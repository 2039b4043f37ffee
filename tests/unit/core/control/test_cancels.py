"""No entity keeps a claim that it was never told about, and released keys do not count towards the limit."""

import msgspec
import pytest

from fleettrio.core.control import cancels, claims
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.drift import Drift, WorktreeSnapshot
from fleettrio.wire.envelope import Kind
from tests.support.core.builders import pair
from tests.support.core.claims import answer, call, refusal


def holder(arbiter):
    claim = arbiter.claims.get("issue-149")
    return claim.holder if claim else ""


def rpcs(host):
    return [publish for publish in host.pop_publishes() if publish.envelope.kind == Kind.RPC]


def granted_unknowingly():
    """Let beta grant a claim to alpha's lead, and lose the response."""
    world, alpha, beta = pair()
    call_id = call(alpha, "beta", "claim", "lead")
    world.route(alpha, *rpcs(alpha))
    beta.pop_publishes()
    assert holder(beta) == alpha.gid("lead")
    return world, alpha, beta, call_id


def reconnect(world, host):
    host.open()
    for each in world.hosts:
        each.run(ev.HeartbeatDue())
    world.settle()


@pytest.mark.parametrize("arbiter_restarts", [False, True])
@pytest.mark.parametrize("end", ["timeout", "client gone", "restart"])
def test_cancel_is_sent_after_reconnecting(end, arbiter_restarts):
    world, alpha, beta, call_id = granted_unknowingly()
    alpha.run(ev.SessionClosed(1, "gone"))
    if end == "timeout":
        alpha.wait(31)
        beta.open()  # its own heartbeats have been missing for too long
    elif end == "client gone":
        alpha.run(ask.CallEnded(call_id, "s", gone=False))
    else:
        alpha.start()
    if arbiter_restarts:
        beta.start()
        beta.open()
    reconnect(world, alpha)
    assert (holder(beta), alpha.jobs) == ("", {})


def test_lost_cancel_is_resent_until_it_is_acknowledged():
    world, alpha, beta, call_id = granted_unknowingly()
    alpha.run(ask.CallEnded(call_id, "s", gone=False))
    assert len(rpcs(alpha)) == 1
    alpha.wait(6)
    world.settle()
    assert holder(beta) == ""
    alpha.wait(3_600)
    assert rpcs(alpha) == []


def test_cancel_that_is_never_acknowledged_is_dropped():
    _, alpha, _, call_id = granted_unknowingly()
    alpha.run(ask.CallEnded(call_id, "s", gone=False))
    alpha.wait(cancels.KEEP_MS / 1000 + cancels.MAX_RETRY_S)
    assert len(rpcs(alpha)) < 100
    assert alpha.jobs == {}


def test_two_abandoned_attempts_leave_the_key_free():
    world, alpha, beta, first = granted_unknowingly()
    alpha.run(ask.CallEnded(first, "s", gone=False))
    alpha.pop_publishes()
    second = call(alpha, "beta", "claim", "lead")
    for publish in rpcs(alpha):
        world.route(alpha, publish)
    beta.pop_publishes()
    alpha.run(ask.CallEnded(second, "s", gone=False))
    world.settle()
    assert holder(beta) == ""


def test_reported_claim_survives_restart_and_an_earlier_cancel():
    world, alpha, beta, first = granted_unknowingly()
    second = call(alpha, "beta", "claim", "lead")  # renewed within the same millisecond
    world.settle()
    assert answer(alpha, second)["granted"]
    alpha.run(ask.CallEnded(first, "s", gone=False))
    alpha.start()
    reconnect(world, alpha)
    assert (holder(beta), alpha.jobs) == (alpha.gid("lead"), {})


@pytest.mark.parametrize("arbiter", [0, 1], ids=["local", "remote"])
def test_grant_is_revoked_if_client_leaves_before_it_is_answered(arbiter):
    world, alpha, _ = pair()
    call_id = call(alpha, world.hosts[arbiter].name, "claim", "lead")
    world.settle()
    assert answer(alpha, call_id)["granted"]
    alpha.run(ask.CallEnded(call_id, "s", gone=False))
    world.settle()
    assert holder(world.hosts[arbiter]) == ""


def test_grant_stands_after_a_crash_that_loses_its_cancel_and_its_holder_can_claim_again():
    world, alpha, beta = pair()
    call_id = call(alpha, "beta", "claim", "lead")
    world.settle()
    alpha.gateway.decide(ask.CallEnded(call_id, "s", gone=False), alpha.clock.now)  # neither stored nor published
    alpha.start()
    reconnect(world, alpha)
    assert holder(beta) == alpha.gid("lead")
    again = call(alpha, "beta", "claim", "lead")
    world.settle()
    assert (answer(alpha, again)["granted"], answer(alpha, again)["fence"]) == (True, 1)
    call(alpha, "beta", "release", "lead")
    world.settle()
    assert holder(beta) == ""


def test_grant_is_revoked_if_restarted_arbiter_answers_a_redelivery_with_an_error():
    world, alpha, beta = pair()
    call_id = call(alpha, "beta", "claim", "lead")
    request = alpha.signed(*rpcs(alpha))
    beta.receive(request)
    beta.start()
    beta.open()
    beta.receive(request)
    world.settle()
    assert (refusal(alpha, call_id).reason, holder(beta)) == ("refused", "")


def test_grant_is_revoked_if_its_result_cannot_be_stored():
    world, alpha, beta = pair()
    call_id = call(alpha, "beta", "claim", "lead")
    world.route(alpha, *rpcs(alpha))
    alpha.store_broken = True
    alpha.receive(beta.signed(*rpcs(beta)))
    assert refusal(alpha, call_id).reason == "store"
    alpha.store_broken = False
    alpha.run(ev.StoreRecovered())
    reconnect(world, alpha)
    assert holder(beta) == ""


@pytest.mark.parametrize("is_recalled", [False, True])
def test_claim_of_a_message_is_kept_only_if_it_is_delivered(is_recalled):
    world, alpha, beta = pair()
    sent = alpha.send("worker@beta", claim="issue-149")
    world.settle()
    beta.ready(sent, "worker")
    world.settle()
    assert holder(alpha) == beta.gid("worker")
    alpha.cancel(sent) if is_recalled else beta.inject(sent, "worker")
    world.settle()
    beta.wait(6)
    world.settle()
    assert holder(alpha) == ("" if is_recalled else beta.gid("worker"))


def test_message_dropped_as_stale_acquires_no_claim():
    world, alpha, beta = pair()
    beta.gateway.roster.put(msgspec.structs.replace(beta.entities[beta.gid("worker")], cwd="/work/worker"))
    worktree = WorktreeSnapshot("/work/lead", "a" * 40, "b" * 40, ("a.py",), (b"\1" * 32,))
    sent = alpha.send("worker@beta", claim="beta:issue-149", worktree=worktree, on_stale="drop")
    world.settle()
    beta.ready(sent, "worker", Drift("a.py changed", True))
    assert (beta.state(sent, "worker"), holder(beta)) == ("failed(stale-dropped)", "")


def test_only_held_keys_count_towards_the_limit(monkeypatch):
    monkeypatch.setattr(claims, "MAX_CLAIMS", 1)
    _, alpha, _ = pair()
    for fence, key in enumerate("abc", 1):
        assert answer(alpha, call(alpha, "alpha", "claim", "lead", key=key))["fence"] == fence
        assert refusal(alpha, call(alpha, "alpha", "claim", "lead", key="other")).reason == "refused"
        call(alpha, "alpha", "release", "lead", key=key)
        if key == "b":
            alpha.start()


def test_keys_of_a_removed_remote_agent_do_not_count_towards_the_limit(monkeypatch):
    monkeypatch.setattr(claims, "MAX_CLAIMS", 1)
    world, alpha, beta, _ = granted_unknowingly()
    alpha.run(ask.DetachRequested(alpha.call(), alpha.gid("lead"), forget=True))
    for _ in range(4):
        world.clock.advance(5)
        alpha.run(ev.HeartbeatDue())
        world.settle()
    assert answer(beta, call(beta, "beta", "claim", "worker", key="other"))["granted"]
