"""Messages between the leads of two fleets: delivery, receipts and the isolation of the two realms."""

import msgspec
import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests
from fleettrio.core.model.envelopes import message
from fleettrio.core.model.requests import AttachRequested, DetachRequested
from fleettrio.core.model.topology import ControlQueue
from fleettrio.core.state.ledger import queue_owner
from fleettrio.ids import Gid, Leaf, MsgId, Tag, WallMs
from fleettrio.wire.bodies import Failed, Outcome, OutcomeEntry
from fleettrio.wire.envelope import Kind
from fleettrio.wire.signing import Parsed, VerifiedEnvelope
from tests.support.core.builders import TRACE, Clock, agent, summarise
from tests.support.core.leads import Lead, leads_fleet, mailbox_gid, route_between, two_leads


def failure(host: Lead) -> do.Fail:
    """Return the error from the host's last call."""
    (fail,) = [action for action in host.last if isinstance(action, do.Fail)]
    return fail


def outcome(sender: Lead, to: Lead, about: MsgId, gid: Gid, leaf: Leaf, state: str = "drained") -> Parsed:
    entry = OutcomeEntry(msg_id=about, gid=gid, leaf=leaf, state=state, at=WallMs(sender.clock.wall))
    return sender.signed_message(Kind.OUTCOME, to.name, Outcome(fates=(entry,)).to_bytes(), re=about, depth=None)


# --- delivery


def test_coord_is_delivered_and_its_receipts_come_back() -> None:
    alpha, beta, _ = two_leads()
    msg_id = alpha.coord("lead-b")
    assert summarise(alpha.last) == ["coordinator: publish COORD"]
    assert alpha.out == []
    assert summarise(route_between(alpha, beta)) == [
        "commit waiting",
        "coordinator: ack",
        "coordinator: publish OUTCOME alpha held",
    ]
    route_between(beta, alpha)
    assert alpha.sent_state(msg_id) == "held"
    assert beta.drain("lead") == [msg_id]
    route_between(beta, alpha)
    assert alpha.sent_state(msg_id) == "drained"
    assert (alpha.out, beta.out) == ([], [])


def test_push_lead_receives_a_coord_once_when_idle() -> None:
    alpha, beta, _ = two_leads(takes="push")
    beta.run(ev.AgentSeen(beta.gid("lead"), "working"))
    msg_id = alpha.coord("lead-b")
    assert summarise(route_between(alpha, beta)) == ["commit waiting", "coordinator: ack", "reserve"]
    beta.inject(msg_id, "lead")
    route_between(beta, alpha)
    assert alpha.sent_state(msg_id) == "injected"
    assert beta.injected == [(msg_id, beta.gid("lead"))]


def test_coord_uses_the_coordinators_identity_and_expires_after_14_days() -> None:
    alpha, beta, _ = two_leads()
    alpha.coord("lead-b")
    (publish,) = alpha.pop_coordinator_publishes()
    envelope = publish.envelope
    assert (publish.exchange, publish.mandatory, publish.persistent) == ("fleet.ops", True, True)
    assert (envelope.to, envelope.kind) == ("lead.lead-b", "COORD")
    assert envelope.expires_at - envelope.ts == 14 * 24 * 3_600_000
    assert envelope.sender != alpha.gid("lead")
    assert summarise(beta.receive_from_coordinator(alpha.publish_to_coordinator(publish)))[0] == "commit waiting"


def test_the_other_lead_is_shown_by_its_coord_id_on_both_sides() -> None:
    alpha, beta, _ = two_leads()
    msg_id = alpha.coord("lead-b")
    route_between(alpha, beta)
    assert alpha.gateway.leads.correspondent(alpha.sent(msg_id)) == "lead.lead-b"
    assert beta.gateway.leads.correspondent(beta.row(msg_id, "lead")) == "lead.lead-a"


def test_unconfirmed_receipt_is_resent_in_the_next_session() -> None:
    alpha, beta, _ = two_leads()
    msg_id = alpha.coord("lead-b")
    route_between(alpha, beta)
    (publish,) = beta.pop_coordinator_publishes()
    beta.publish_to_coordinator(publish, verdict="")
    beta.run_at_coordinator(ev.SessionClosed(1, "gone"))
    assert not beta.row(msg_id, "lead").notified
    assert "coordinator: publish OUTCOME alpha held" in summarise(beta.open_coordinator())
    route_between(beta, alpha)
    assert alpha.sent_state(msg_id) == "held"
    assert beta.row(msg_id, "lead").notified


def test_pending_receipt_goes_only_to_the_coordinators_broker_after_a_restart() -> None:
    alpha, beta, _ = two_leads()
    alpha.coord("lead-b")
    route_between(alpha, beta)
    beta.start()
    assert "publish" not in " ".join(summarise(beta.open())).replace("publish PRESENCE", "").replace(
        "publish ROSTER", ""
    )
    assert "coordinator: publish OUTCOME alpha held" in summarise(beta.open_coordinator())


def test_duplicate_coord_is_acknowledged_and_ignored() -> None:
    alpha, beta, _ = two_leads()
    alpha.coord("lead-b")
    (publish,) = alpha.pop_coordinator_publishes()
    parsed = alpha.publish_to_coordinator(publish)
    beta.receive_from_coordinator(parsed)
    assert summarise(beta.receive_from_coordinator(parsed)) == ["coordinator: ack"]
    beta.start()
    assert summarise(beta.receive_from_coordinator(parsed)) == ["coordinator: ack"]


def test_idempotency_key_sends_only_one_message() -> None:
    alpha, _, _ = two_leads()
    first = alpha.coord("lead-b", key="k")
    publish = alpha.pop_coordinator_publishes()[0]
    assert publish.key_record is not None
    alpha.publish_to_coordinator(publish)
    alpha.coord("lead-b", key="k")
    assert alpha.pop_coordinator_publishes() == []
    assert [row.msg_id for row in alpha.outbox.values()] == [first]
    alpha.coord("lead-b", body=b"another", key="k")
    assert failure(alpha).reason == "key-conflict"


# --- send failures


def test_coord_fails_immediately_without_its_broker_and_local_sends_still_work() -> None:
    alpha, _, _ = two_leads()
    alpha.run_at_coordinator(ev.SessionClosed(1, "connection refused"))
    msg_id = alpha.coord("lead-b")
    assert alpha.sent_state(msg_id) == "failed(broker-unreachable)"
    assert "connection refused" in alpha.sent(msg_id).detail
    local = alpha.send("worker")
    assert alpha.sent_state(local) == "confirmed"


def test_failed_coord_is_retried_through_the_coordinators_broker() -> None:
    alpha, beta, _ = two_leads()
    alpha.run_at_coordinator(ev.SessionClosed(1, "gone"))
    msg_id = alpha.coord("lead-b", body=b"again")
    alpha.open_coordinator()
    alpha.run(requests.RetryRequested(alpha.call(), alpha.sent(msg_id), b"again"))
    assert alpha.out == []
    assert summarise(route_between(alpha, beta))[0] == "commit waiting"
    route_between(beta, alpha)
    assert alpha.sent_state(msg_id) == "held"


def test_coord_to_a_missing_mailbox_fails_as_unroutable() -> None:
    alpha, _, _ = two_leads()
    msg_id = alpha.coord("lead-b")
    alpha.publish_to_coordinator(alpha.pop_coordinator_publishes()[0], verdict="unroutable")
    assert alpha.sent_state(msg_id) == "failed(unroutable)"


def test_lost_link_leaves_the_outcome_unknown_until_a_receipt_arrives() -> None:
    alpha, beta, _ = two_leads()
    msg_id = alpha.coord("lead-b")
    (publish,) = alpha.pop_coordinator_publishes()
    parsed = alpha.publish_to_coordinator(publish, verdict="")
    alpha.run_at_coordinator(ev.SessionClosed(1, "gone"))
    assert alpha.sent_state(msg_id).startswith("outcome-unknown")
    beta.receive_from_coordinator(parsed)
    alpha.open_coordinator()
    route_between(beta, alpha)
    assert alpha.sent_state(msg_id) == "held"


def test_overdue_coord_becomes_unknown_without_a_query_or_recall() -> None:
    alpha, _, _ = two_leads()
    alpha.open()
    msg_id = alpha.coord("lead-b")
    alpha.publish_to_coordinator(alpha.pop_coordinator_publishes()[0])
    alpha.wait(120)
    assert alpha.sent_state(msg_id) == "confirmed"
    alpha.wait(14 * 24 * 3600 + 60)
    assert alpha.sent(msg_id).state == "unknown"
    assert alpha.sent(msg_id).reason == "no-receipt"
    kinds = {publish.envelope.kind for publish in (*alpha.out, *alpha.coordinator_out)}
    assert not kinds & {Kind.QUERY, Kind.RECALL}


def test_overdue_held_coord_is_unknown_until_its_final_receipt_arrives() -> None:
    alpha, beta, _ = two_leads()
    msg_id = alpha.coord("lead-b", expires_in_ms=60_000)
    route_between(alpha, beta)
    route_between(beta, alpha)
    assert alpha.sent_state(msg_id) == "held"
    alpha.wait(100)
    assert alpha.sent(msg_id).state == "unknown"
    assert alpha.sent(msg_id).reason == "no-receipt"
    beta.expire()
    route_between(beta, alpha)
    assert alpha.sent_state(msg_id) == "expired"


@pytest.mark.parametrize(
    ("coord_id", "sender", "code", "reason"),
    [
        ("lead-x", "lead", 3, "no-such-recipient"),
        ("lead-a", "lead", 2, "own-coord-id"),
        ("lead-b", "worker", 3, "not-the-lead"),
        ("lead-b", "human", 3, "not-the-lead"),
    ],
)
def test_invalid_sender_or_recipient_fails_immediately(coord_id: str, sender: str, code: int, reason: str) -> None:
    alpha, _, _ = two_leads()
    alpha.coord(coord_id, sender=sender)
    fail = failure(alpha)
    assert (fail.code, fail.reason) == (code, reason)
    assert fail.message
    assert fail.hint
    assert (alpha.coordinator_out, alpha.outbox) == ([], {})


def test_similar_coord_id_is_suggested() -> None:
    alpha, _, _ = two_leads(third="reviewers")
    alpha.coord("reviewer")
    assert "reviewers" in failure(alpha).hint
    assert "lead-b" not in failure(alpha).hint


def test_coord_fails_if_no_coordinator_is_configured() -> None:
    alpha, _, _ = two_leads()
    alpha.start = super(Lead, alpha).start  # type: ignore[method-assign]
    alpha.coordinator = None
    alpha.start()
    alpha.coord("lead-b")
    assert (failure(alpha).code, failure(alpha).reason) == (2, "no-coordinator")


def test_operator_can_be_configured_as_the_lead() -> None:
    alpha, beta, _ = two_leads()
    assert beta.gateway.leads.lead() is not None
    beta.gateway.leads.lead_name = "human"
    beta.coord("lead-a", sender="human")
    assert summarise(beta.last) == ["coordinator: publish COORD"]
    route_between(beta, alpha)
    assert len(alpha.drain("lead")) == 1


def test_coord_cannot_be_replied_to_or_recalled() -> None:
    alpha, beta, _ = two_leads()
    msg_id = alpha.coord("lead-b")
    route_between(alpha, beta)
    beta.reply(msg_id, "lead")
    assert failure(beta).reason == "not-repliable"
    assert failure(beta).hint == "fleettrio send --coord lead-a 'text'"
    assert {"fleet_send", "coord", "lead-a"} <= set(failure(beta).tool_hint.split())
    (fail,) = alpha.cancel(msg_id)
    assert isinstance(fail, do.Fail)
    assert fail.reason == "not-recallable"


# --- refusals


@pytest.mark.parametrize("kind", [Kind.SEND, Kind.ASK, Kind.BROADCAST, Kind.SPAWN])
def test_other_kinds_in_the_mailbox_are_refused_with_a_receipt(kind: Kind) -> None:
    alpha, beta, _ = two_leads()
    builders = {
        Kind.SEND: lambda: alpha.signed_message(kind, beta.gid("lead")),
        Kind.ASK: lambda: alpha.signed_message(kind, beta.gid("worker"), turn_id="t"),
        Kind.BROADCAST: lambda: alpha.signed_message(kind, "broadcast.all"),
        Kind.SPAWN: lambda: alpha.signed_message(kind, "beta", spawn_id=beta.gid("new")),
    }
    actions = beta.receive_from_coordinator(builders[kind](), beta.mailbox)
    assert summarise(actions) == [
        "note refused wrong-recipient",
        "coordinator: publish FAILED alpha",
        "coordinator: reject",
    ]
    assert (beta.ledger, beta.deliveries, beta.out) == ({}, [], [])


@pytest.mark.parametrize("kind", [Kind.SPAWN, Kind.STOP, Kind.PAUSE, Kind.QUERY, Kind.RECALL, Kind.PING, Kind.RPC])
def test_control_requests_through_the_coordinator_are_refused_despite_grants(kind: Kind) -> None:
    alpha, beta, _ = two_leads()
    spawn_id = beta.gid("new") if kind in (Kind.SPAWN, Kind.STOP) else None
    actions = beta.receive_from_coordinator(alpha.signed_message(kind, "beta", spawn_id=spawn_id))
    assert summarise(actions) == [
        "note refused unknown-kind",
        "coordinator: publish FAILED alpha",
        "coordinator: reject",
    ]
    assert (beta.spawns, beta.out) == ({}, [])


def test_refusal_is_reported_to_the_sending_lead() -> None:
    alpha, beta, _ = two_leads()
    msg_id = alpha.coord("lead-b")
    beta.trust_leads(leads_fleet({"alpha": "", "beta": "lead-b", "gamma": ""}, rev=2))
    actions = route_between(alpha, beta)
    assert summarise(actions) == [
        "note refused not-authorised",
        "setting refused-copy",
        "coordinator: publish FAILED alpha",
        "coordinator: reject",
    ]
    route_between(beta, alpha)
    assert alpha.sent_state(msg_id) == "failed(refused: not-authorised at beta)"
    assert beta.peers.get(alpha.name) is None


def test_coord_from_an_unpaired_host_is_refused() -> None:
    _, beta, gamma = two_leads()
    actions = beta.receive_from_coordinator(gamma.signed_message(Kind.COORD, "lead.lead-b"))
    assert summarise(actions)[0] == "note refused not-authorised"
    assert beta.ledger == {}


def test_another_hosts_lead_cannot_be_impersonated() -> None:
    """The header names alpha, but gamma signed it."""
    alpha, beta, gamma = two_leads()
    parsed = alpha.signed_message(Kind.COORD, "lead.lead-b")
    forged = gamma.sign_for_coordinator(parsed.envelope, parsed.body)
    assert summarise(beta.receive_from_coordinator(forged))[0] == "note refused signature"


def test_coord_for_another_lead_is_refused() -> None:
    alpha, beta, _ = two_leads()
    assert summarise(beta.receive_from_coordinator(alpha.signed_message(Kind.COORD, "lead.lead-x"), beta.mailbox))[
        0
    ] == ("note refused wrong-recipient")


@pytest.mark.parametrize(("claim", "causal"), [("issue-1", None), (None, b"\xa0")])
def test_coord_with_a_claim_or_worktree_snapshot_is_refused(claim: str | None, causal: bytes | None) -> None:
    alpha, beta, _ = two_leads()
    parsed = alpha.signed_message(Kind.COORD, "lead.lead-b", claim=claim, causal=causal)
    assert summarise(beta.receive_from_coordinator(parsed))[0] == "note refused not-authorised"
    assert beta.ledger == {}


def test_different_content_under_a_known_id_is_a_conflict() -> None:
    alpha, beta, _ = two_leads()
    parsed = alpha.signed_message(Kind.COORD, "lead.lead-b")
    beta.receive_from_coordinator(parsed)
    other = alpha.sign_for_coordinator(parsed.envelope, b"other bytes")
    assert summarise(beta.receive_from_coordinator(other))[0] == "note refused conflict"


def test_coord_on_the_fleets_own_vhost_is_refused() -> None:
    _, beta, _ = two_leads()
    beta.open()
    lead = beta.entities[beta.gid("lead")]
    envelope = message(
        beta.gateway.settings.me,
        Kind.COORD,
        lead,
        "lead.lead-b",
        msg_id=beta.new_id(),
        trace_id=TRACE,
        expires_in_ms=60_000,
        now=beta.clock.now,
        depth=0,
    )
    for owner in (queue_owner(lead), ControlQueue(beta.name)):
        assert summarise(beta.receive(beta.sign(envelope, b"by hand"), owner))[0] == "note refused wrong-recipient"
    assert beta.ledger == {}


# --- authority of receipts


def test_only_a_matching_receipt_from_the_recipients_host_counts() -> None:
    alpha, beta, gamma = two_leads(third="lead-c")
    msg_id = alpha.coord("lead-b")
    alpha.publish_to_coordinator(alpha.pop_coordinator_publishes()[0])
    row = alpha.sent(msg_id)
    assert row.gid == mailbox_gid("beta")
    for receipt in (
        outcome(gamma, alpha, msg_id, row.gid, row.leaf),
        outcome(beta, alpha, msg_id, row.gid, Leaf(bytes(32))),
        outcome(beta, alpha, msg_id, beta.gid("lead"), row.leaf),
    ):
        lines = [line for line in summarise(alpha.receive_from_coordinator(receipt)) if line != "load"]
        assert lines == ["note not-party drained", "coordinator: reject"]
    assert alpha.sent_state(msg_id) == "confirmed"
    assert summarise(alpha.receive_from_coordinator(outcome(beta, alpha, msg_id, row.gid, row.leaf))) == [
        "sent drained",
        "coordinator: ack",
    ]


def test_receipt_from_a_fleet_host_with_the_same_name_is_rejected() -> None:
    """The host named beta in the fleet is not the host named beta at the coordinator."""
    alpha, beta, _ = two_leads()
    msg_id = alpha.coord("lead-b")
    alpha.publish_to_coordinator(alpha.pop_coordinator_publishes()[0])
    row = alpha.sent(msg_id)
    body = Failed(gid=row.gid, leaf=row.leaf, reason="overflow", at=WallMs(alpha.clock.wall)).to_bytes()
    verified = alpha.leads_verifier.judge(
        [beta.signed_message(Kind.FAILED, "alpha", body, re=msg_id, depth=None)],
        [ControlQueue(alpha.name)],
        [None],
        alpha.clock.wall,
    )
    # Pretend that the fleet's own verifier accepted it.
    assert isinstance(verified[0], VerifiedEnvelope)
    event = ev.Arrived(Tag(1, 1, 99), ControlQueue(alpha.name), verified[0])
    assert summarise(alpha.run(event)) == ["note not-party failed", "reject"]
    assert alpha.sent_state(msg_id) == "confirmed"


def test_receipt_for_a_fleet_message_is_rejected_at_the_coordinator() -> None:
    alpha, beta, _ = two_leads()
    msg_id = alpha.send("worker")
    row = alpha.sent(msg_id)
    lines = summarise(alpha.receive_from_coordinator(outcome(beta, alpha, msg_id, row.gid, row.leaf)))
    assert lines == ["note not-party drained", "coordinator: reject"]


# --- trust and the lead's presence


def test_queued_coord_from_a_revoked_host_fails() -> None:
    alpha, beta, _ = two_leads()
    msg_id = alpha.coord("lead-b")
    route_between(alpha, beta)
    beta.trust_leads(leads_fleet({"alpha": "lead-a", "beta": "lead-b", "gamma": ""}, revoked=["alpha"], rev=2))
    assert beta.state(msg_id, "lead") == "failed(revoked)"


def test_revocation_in_the_fleet_does_not_affect_coord_messages() -> None:
    alpha, beta, _ = two_leads()
    msg_id = alpha.coord("lead-b")
    route_between(alpha, beta)
    own = msgspec.structs.replace(beta.fleet, hosts={**beta.fleet.hosts, alpha.name: alpha.fleet.hosts[alpha.name]})
    beta.trust(own)
    beta.trust(msgspec.structs.replace(own, revoked=frozenset({(alpha.name, 1)}), rev=2))
    assert beta.state(msg_id, "lead") == "waiting"


def test_mailbox_is_consumed_only_while_the_lead_exists() -> None:
    clock = Clock()
    beta = Lead("beta", clock, leads_fleet({"alpha": "lead-a", "beta": "lead-b"}), [])
    assert beta.open_coordinator() == []
    assert beta.gateway.leads.lead() is None
    entity = agent("lead", "beta", takes="pull", transport="pull")
    attached = summarise(beta.run(AttachRequested(beta.call(), entity)))
    assert attached[-1] == "coordinator: open inbox"
    assert beta.gateway.leads.problem is None  # the lead is attached and paired
    beta.run_at_coordinator(ev.InboxBound(entity.gid))
    assert beta.gateway.coordination.mailbox.state == "open"
    detached = summarise(beta.run(DetachRequested(beta.call(), entity.gid, forget=True)))
    assert "coordinator: pause inbox" in detached
    assert "coordinator: open inbox" not in summarise(beta.open_coordinator())


def test_an_away_lead_keeps_its_mailbox() -> None:
    _, beta, _ = two_leads()
    beta.run(DetachRequested(beta.call(), beta.gid("lead"), forget=False))
    assert "coordinator: open inbox" in summarise(beta.open_coordinator())


def test_pairing_that_differs_from_the_configuration_is_reported() -> None:
    _, beta, _ = two_leads()
    beta.trust_leads(leads_fleet({"alpha": "lead-a", "beta": "lead-x"}, rev=2))
    assert beta.gateway.leads.problem is not None
    assert "'lead-x'" in beta.gateway.leads.problem[0]


def test_full_disk_fails_the_send_and_ends_both_sessions() -> None:
    alpha, _, _ = two_leads()
    alpha.coord("lead-b")
    (publish,) = alpha.pop_coordinator_publishes()
    actions = alpha.run_at_coordinator(ev.PublishNotWritten(publish.id, "store", "disk full"))
    assert [action.reason for action in actions if isinstance(action, do.EndSession)] == ["store: disk full"]
    assert [action.reason for action in actions if isinstance(action, do.Fail)] == ["store"]
    assert alpha.gateway.outbox.rows == {}


def test_loop_between_two_leads_is_held() -> None:
    alpha, beta, _ = two_leads()
    sides = [(alpha, "lead-b", beta), (beta, "lead-a", alpha)]
    for step in range(60):
        sender, to, recipient = sides[step % 2]
        sender.coord(to, body=f"and you? {step}".encode())
        route_between(sender, recipient)
        recipient.pop_coordinator_publishes()
        if not recipient.drain("lead"):
            break
    else:
        raise AssertionError("the loop was never held")
    assert step == 50
    assert [row.held for row in recipient.ledger.values() if row.held] == ["loop"]
