"""Claims, their fencing tokens, the RPC calls that carry them, and delivery of messages that require one."""

import re

import msgspec
import pytest

from fleettrio.core.control.claims import key_problem
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.drift import WorktreeSnapshot
from fleettrio.core.model.requests import AttachRequested, DetachRequested
from fleettrio.daemon.views.status_text import inbox_status_text, sent_status_text
from fleettrio.ids import Tag
from fleettrio.wire.bodies import RpcBody, RpcCall
from fleettrio.wire.envelope import Kind
from fleettrio.wire.parsed import Parsed
from tests.support.core.builders import Host, agent, fleet_of, pair, salt_of, summarise
from tests.support.core.claims import answer, call, refusal, with_reader

MINUTE = 60.0


@pytest.mark.parametrize("key", ["", "  ", " a", "k" * 201, "a\n", "alpha:"])
def test_invalid_key_is_rejected(key: str) -> None:
    assert key_problem(key)


def test_first_claimant_wins_and_second_learns_the_holder() -> None:
    _, alpha, _ = pair()
    first = answer(alpha, call(alpha, "alpha", "claim", "lead"))
    assert summarise(alpha.last)[0] == "claim issue-149", "the claim is stored before it is reported"
    second = answer(alpha, call(alpha, "alpha", "claim", "human"))
    assert (first["granted"], second["granted"]) == (True, False)
    assert (second["name"], second["fence"]) == ("lead@alpha", first["fence"])


def test_remote_key_is_decided_by_its_arbiter() -> None:
    world, alpha, beta = pair()
    call_id = call(alpha, "beta", "claim", "lead")
    assert call_id not in alpha.results
    world.settle()
    assert answer(alpha, call_id)["granted"]
    taken = call(beta, "beta", "claim", "worker")
    assert answer(beta, taken)["name"] == "lead@alpha"


def test_unreachable_arbiter_is_an_error() -> None:
    _, alpha, _ = pair()
    alpha.run(ev.SessionClosed(1, "gone"))
    failed = refusal(alpha, call(alpha, "beta", "claim", "lead"))
    assert (failed.code, failed.reason) == (8, "host-silent")
    assert "beta" in failed.message


def test_timeout_fails_call_sends_cancel_and_drops_late_response() -> None:
    _, alpha, beta = pair()
    call_id = call(alpha, "beta", "claim", "lead")
    request = alpha.pop_publishes()[-1]
    alpha.wait(31)
    assert refusal(alpha, call_id).reason == "host-silent"
    cancels = [p for p in alpha.pop_publishes() if p.envelope.kind == Kind.RPC]
    assert [RpcBody.from_bytes(p.body).cancel for p in cancels] == [True]
    beta.receive(alpha.signed(request))  # the request arrives late, so alpha drops the response
    answers = [p for p in beta.pop_publishes() if p.envelope.kind == Kind.RPC]
    alpha.receive(beta.signed(answers[0]))
    assert alpha.resolved[call_id] == 1
    assert alpha.gateway.components.rpc.counts["late"] == 1


def test_ended_client_call_sends_cancel_to_arbiter() -> None:
    _, alpha, _ = pair()
    call_id = call(alpha, "beta", "claim", "lead")
    alpha.pop_publishes()
    alpha.run(ask.CallEnded(call_id, "s", gone=False))
    assert [RpcBody.from_bytes(p.body).cancel for p in alpha.pop_publishes()] == [True]


def cancelled_claim(alpha: Host) -> tuple[Parsed, Parsed]:
    """Start a claim on beta and cancel it. Return the request and the cancel, both undelivered."""
    call_id = call(alpha, "beta", "claim", "lead")
    request = alpha.signed(alpha.pop_publishes()[-1])
    alpha.run(ask.CallEnded(call_id, "s", gone=False))
    return request, alpha.signed(alpha.pop_publishes()[-1])


@pytest.mark.parametrize("cancel_first", [False, True])
def test_cancelled_claim_is_not_kept(cancel_first: bool) -> None:
    _, alpha, beta = pair()
    request, cancel = cancelled_claim(alpha)
    for message in (cancel, request) if cancel_first else (request, cancel):
        beta.receive(message)
    assert answer(beta, call(beta, "beta", "claim", "worker"))["granted"]


def test_cancel_does_not_revoke_renewed_or_existing_claim() -> None:
    world, alpha, beta = pair()
    request, cancel = cancelled_claim(alpha)
    beta.receive(request)
    world.clock.advance(1)
    again = call(alpha, "beta", "claim", "lead")
    world.settle()
    assert answer(alpha, again)["granted"]
    beta.receive(cancel)  # cancels the first call
    for message in cancelled_claim(alpha):
        beta.receive(message)
    assert answer(beta, call(beta, "beta", "claim", "worker"))["name"] == "lead@alpha"


def test_other_host_cannot_cancel_claim() -> None:
    _, alpha, beta = pair()
    call(alpha, "beta", "claim", "lead")
    request = alpha.pop_publishes()[-1]
    beta.receive(alpha.signed(request))
    mine = beta.gateway.settings.me
    forged = msgspec.structs.replace(
        request.envelope, host=mine.host, msg_id=beta.new_id(), sender=mine.gid, re=request.envelope.msg_id
    )
    beta.receive(beta.sign(forged, RpcBody(cancel=True).to_bytes()))
    assert not answer(beta, call(beta, "beta", "claim", "worker"))["granted"]


def test_duplicate_call_gets_same_response_without_executing() -> None:
    _, alpha, beta = pair()
    call(alpha, "beta", "claim", "lead")
    request = alpha.signed(alpha.pop_publishes()[-1])
    assert "claim issue-149" in summarise(beta.receive(request))
    first = beta.pop_publishes()[-1]
    again = beta.run(ev.DuplicateArrived(Tag(1, 1, 99), (request.envelope.msg_id, beta.gateway.settings.me.gid)))
    assert "claim issue-149" not in summarise(again)
    assert beta.pop_publishes()[-1].body == first.body


def test_host_cannot_claim_for_entity_of_another_host() -> None:
    world, alpha, beta = pair()
    call_id = call(alpha, "beta", "claim", "lead", gid=str(beta.gid("worker")), salt=salt_of("worker"))
    world.settle()
    assert refusal(alpha, call_id).reason == "refused"
    assert "alpha" in refusal(alpha, call_id).message
    assert beta.claims == {}


def test_response_from_wrong_host_is_dropped() -> None:
    _, alpha, beta = pair()
    call_id = call(alpha, "beta", "claim", "lead")
    publish = alpha.pop_publishes()[-1]
    beta.receive(alpha.signed(publish))
    response = next(p for p in beta.pop_publishes() if p.envelope.kind == Kind.RPC)
    mine = alpha.gateway.settings.me
    forged = msgspec.structs.replace(response.envelope, host=mine.host, msg_id=alpha.new_id(), sender=mine.gid)
    alpha.receive(alpha.sign(forged, RpcBody(result={"granted": True}).to_bytes()))
    assert call_id not in alpha.results
    assert alpha.gateway.components.rpc.counts["late"] == 1


def test_release_requires_holder_and_current_fence() -> None:
    _, alpha, _ = pair()
    fence = answer(alpha, call(alpha, "alpha", "claim", "lead"))["fence"]
    assert "lead@alpha" in refusal(alpha, call(alpha, "alpha", "release", "human")).message
    stale = refusal(alpha, call(alpha, "alpha", "release", "lead", fence=fence + 1))
    assert {str(fence), str(fence + 1)} <= set(re.findall(r"\d+", stale.message))
    assert answer(alpha, call(alpha, "alpha", "release", "lead", fence=fence)) == {"key": "issue-149"}
    assert answer(alpha, call(alpha, "alpha", "claim", "human"))["fence"] == fence + 1


def test_claim_lapses_only_when_holder_is_away_and_takeover_is_explicit() -> None:
    _, alpha, _ = pair()
    fence = answer(alpha, call(alpha, "alpha", "claim", "lead"))["fence"]
    alpha.wait(60 * MINUTE)
    assert not answer(alpha, call(alpha, "alpha", "claim", "human", lapsed=True))["granted"]
    alpha.run(DetachRequested(alpha.call(), alpha.gid("lead"), forget=False))
    alpha.wait(9 * MINUTE)
    assert not answer(alpha, call(alpha, "alpha", "claim", "human", lapsed=True))["granted"]
    alpha.wait(2 * MINUTE)
    waiting = answer(alpha, call(alpha, "alpha", "claim", "human"))
    assert (waiting["granted"], waiting["lapsed"]) == (False, True)
    taken = answer(alpha, call(alpha, "alpha", "claim", "human", lapsed=True))
    assert (taken["granted"], taken["fence"]) == (True, fence + 1)
    assert "human@alpha" in refusal(alpha, call(alpha, "alpha", "release", "lead", fence=fence)).message


def test_removing_local_holder_frees_claim() -> None:
    _, alpha, _ = pair()
    call(alpha, "alpha", "claim", "lead")
    assert "claim issue-149 free" in summarise(alpha.run(DetachRequested(alpha.call(), alpha.gid("lead"), forget=True)))
    assert answer(alpha, call(alpha, "alpha", "claim", "human"))["granted"]


def test_removing_remote_holder_frees_claim_after_grace_period() -> None:
    world, alpha, beta = pair()
    call(alpha, "beta", "claim", "lead")
    world.settle()
    alpha.run(DetachRequested(alpha.call(), alpha.gid("lead"), forget=True))
    world.settle()
    assert not answer(beta, call(beta, "beta", "claim", "worker"))["granted"], "its presence could be in transit"
    for _ in range(4):
        world.clock.advance(5)
        alpha.run(ev.HeartbeatDue())
        world.settle()
    assert answer(beta, call(beta, "beta", "claim", "worker"))["granted"]


def test_claims_and_fences_survive_restart() -> None:
    _, alpha, _ = pair()
    fence = answer(alpha, call(alpha, "alpha", "claim", "lead"))["fence"]
    alpha.start()
    assert answer(alpha, call(alpha, "alpha", "claim", "human"))["name"] == "lead@alpha"
    assert answer(alpha, call(alpha, "alpha", "claim", "human", key="other"))["fence"] == fence + 1


def test_claim_is_rolled_back_on_store_failure() -> None:
    _, alpha, _ = pair()
    alpha.store_broken = True
    assert refusal(alpha, call(alpha, "alpha", "claim", "lead")).reason == "store"
    alpha.store_broken = False
    alpha.run(ev.StoreRecovered())
    assert answer(alpha, call(alpha, "alpha", "claim", "human"))["granted"]


def test_unknown_procedure_is_an_error() -> None:
    world, alpha, _ = pair()
    call_id = call(alpha, "beta", "drop-everything", "lead")
    world.settle()
    assert "drop-everything" in refusal(alpha, call_id).message


# --- messages that carry a claim


def test_claimed_message_reaches_one_recipient_and_fails_for_the_other() -> None:
    world, alpha, beta = pair()
    for name in ("one", "two"):
        beta.run(AttachRequested(beta.call(), agent(name, "beta", role="worker")))
    beta.run(ev.HeartbeatDue())
    beta.wait(2)
    world.settle()
    for name in ("one", "two"):
        alpha.send(f"{name}@beta", claim="beta:issue-149")
    world.settle()
    one, two = (next(r for r in beta.ledger.values() if r.gid == beta.gid(name)) for name in ("one", "two"))
    assert summarise(beta.ready(two.msg_id, "two")) == ["claim issue-149", "record injecting", "inject"]
    assert summarise(beta.ready(one.msg_id, "one"))[0] == "record failed(claimed-by) owed"
    world.settle()
    assert alpha.sent_state(one.msg_id) == "failed(claimed-by)"
    assert "two@beta" in alpha.sent(one.msg_id).detail


def test_senders_host_is_default_arbiter_and_delivery_waits_for_it() -> None:
    world, alpha, beta = pair()
    sent = alpha.send("worker@beta", claim="issue-149")
    world.settle()
    assert summarise(beta.ready(sent, "worker")) == ["recordjob", "publish RPC alpha"]
    status = beta.gateway.why_queued(beta.gid("worker"))[0]
    assert "alpha" in status
    assert "issue-149" in status
    world.settle()
    assert summarise(beta.ready(sent, "worker")) == ["record injecting", "inject"]
    assert answer(alpha, call(alpha, "alpha", "claim", "lead"))["name"] == "worker@beta"


def test_message_stays_queued_while_arbiter_is_retried() -> None:
    world, alpha, beta = pair()
    sent = alpha.send("worker@beta", claim="issue-149")
    world.settle()
    beta.ready(sent, "worker")
    beta.pop_publishes()  # the request is lost
    for _ in range(7):
        assert beta.state(sent, "worker") == "waiting"
        beta.wait(5)
        for host in (alpha, beta):
            host.run(ev.HeartbeatDue())
        world.settle()
    summarise(beta.ready(sent, "worker"))
    world.settle()
    assert summarise(beta.ready(sent, "worker")) == ["record injecting", "inject"]


def test_offline_arbiter_is_not_called() -> None:
    world, alpha, beta = pair()
    sent = alpha.send("worker@beta", claim="issue-149")
    world.settle()
    world.clock.advance(20)
    assert summarise(beta.ready(sent, "worker")) == []
    assert beta.state(sent, "worker") == "waiting"
    failed = refusal(beta, call(beta, "alpha", "claim", "worker"))
    assert (failed.code, failed.reason) == (8, "host-silent")
    assert "alpha" in failed.message


def test_pull_delivery_requires_the_claim() -> None:
    world, alpha, beta = pair()
    call(alpha, "alpha", "claim", "human")
    sent = beta.send("lead@alpha", claim="alpha:issue-149", sender="human")
    world.settle()
    assert alpha.drain("lead") == []
    assert alpha.state(sent, "lead") == "failed(claimed-by)"


@pytest.mark.parametrize("to", ["worker@beta", "lead"])
def test_send_with_unknown_arbiter_is_refused(to: str) -> None:
    _, alpha, _ = pair()
    alpha.send(to, claim="beat:issue-1")
    (failed,) = [result for result in alpha.results.values() if isinstance(result, do.Fail)]
    assert (failed.code, failed.reason) == (2, "no-such-host")
    assert "'beat'" in failed.message
    assert (alpha.outbox, alpha.out) == ({}, [])


@pytest.mark.parametrize("recipient", ["worker", "reader"])
def test_incoming_message_with_unknown_arbiter_fails_immediately(recipient: str) -> None:
    world, alpha, beta = with_reader()
    alpha.trust(fleet_of(["alpha", "beta", "gamma"]))  # gamma is not in beta's fleet file
    sent = alpha.send(f"{recipient}@beta", claim="gamma:issue-1")
    world.settle()
    assert beta.state(sent, recipient) == "failed(claim-undecided)"
    beta.wait(5)
    world.settle()
    assert alpha.sent_state(sent) == "failed(claim-undecided)"
    status = sent_status_text(alpha.sent(sent), f"{recipient}@beta", alpha.gateway, alpha.clock.now.wall)
    assert "'gamma'" in status


def test_later_messages_overtake_one_with_offline_arbiter_for_push_and_pull() -> None:
    world, alpha, beta = with_reader()
    for host in (alpha, beta):
        host.trust(fleet_of(["alpha", "beta", "gamma"]))  # gamma has never been online
    for _ in range(4):
        world.clock.advance(5)
        for host in (alpha, beta):
            host.run(ev.HeartbeatDue())
        world.settle()
    for name in ("worker", "reader"):
        claimed = alpha.send(f"{name}@beta", claim="gamma:issue-1")
        later = alpha.send(f"{name}@beta")
        world.settle()
        if name == "worker":
            beta.ready(claimed, name)
            assert beta.deliveries[-1].row.msg_id == later
            beta.inject(later, name)
        else:
            assert beta.drain(name) == [later]
        assert beta.state(claimed, name) == "waiting"
        world.settle()
        now = alpha.clock.now.wall
        inbox_status = inbox_status_text(beta.row(claimed, name), f"{name}@beta", beta.gateway, now)
        sent_status = sent_status_text(alpha.sent(claimed), f"{name}@beta", alpha.gateway, now)
        for status in (inbox_status, sent_status):
            assert "gamma" in status
            assert "issue-1" in status


def test_later_messages_wait_until_first_arbiter_call_times_out() -> None:
    world, alpha, beta = pair()
    claimed = alpha.send("worker@beta", claim="issue-1")
    later = alpha.send("worker@beta")
    world.settle()
    beta.deliveries.clear()
    beta.ready(claimed, "worker")
    assert beta.deliveries == [], "order is kept while the call is pending"
    for _ in range(8):
        beta.pop_publishes()  # every request is lost
        world.clock.advance(5)
        beta.expire()
        alpha.run(ev.HeartbeatDue())
        world.settle()
        if beta.deliveries and beta.deliveries[-1].row.msg_id == claimed:
            beta.ready(claimed, "worker")
    assert beta.deliveries[-1].row.msg_id == later


def test_claim_is_enforced_on_message_with_drift_check() -> None:
    world, alpha, beta = pair()
    worker = beta.gateway.roster.entities[beta.gid("worker")]
    beta.gateway.roster.put(msgspec.structs.replace(worker, cwd="/work/worker"))
    worktree = WorktreeSnapshot("/work/lead", "a" * 40, "b" * 40, ("src/herdr.rs",), (b"\1" * 32,))
    call(alpha, "alpha", "claim", "lead")
    sent = alpha.send("worker@beta", claim="issue-149", worktree=worktree)
    world.settle()
    assert beta.row(sent, "worker").has_causal
    beta.ready(sent, "worker")
    assert summarise(beta.ready(sent, "worker")) == [], "delivery waits for the arbiter"
    world.settle()
    assert beta.state(sent, "worker") == "failed(claimed-by)"


def test_malformed_call_is_refused() -> None:
    _, alpha, beta = pair()
    call_id = call(alpha, "beta", "claim", "lead")
    assert call_id not in alpha.results
    request = alpha.pop_publishes()[-1]
    both = RpcCall(name="claim", args={})
    assert RpcBody(call=both).to_bytes() != request.body
    envelope = msgspec.structs.replace(request.envelope, msg_id=alpha.new_id())
    assert "note refused malformed" in summarise(beta.receive(alpha.sign(envelope, b"\xa0")))
