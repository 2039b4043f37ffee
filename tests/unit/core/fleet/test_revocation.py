"""Nothing is sent to a revoked host, and a host that knows it is revoked neither sends nor delivers."""

import pytest
from msgspec.structs import replace

from fleettrio.core.fleet.roster import Target, UnknownRecipient
from fleettrio.core.inbound.trust import LAST_RECEIPTS_S
from fleettrio.core.model import requests as ask
from fleettrio.core.model.actions import AutoReply
from fleettrio.core.model.events import StoreRecovered
from fleettrio.core.model.outcome import Outcome, outcome_of
from fleettrio.core.receipts.reconcile import REFUSED_DELAY_S
from fleettrio.errors import FAILED
from tests.support.core.builders import TRACE, World, agent, fleet_of, summarise
from tests.support.core.leads import leads_fleet, route_between, two_leads
from tests.support.core.messages import failed, send_task
from tests.support.core.models import Model

NAMES = ("alpha", "beta", "gamma")
WITHOUT_BETA = fleet_of(NAMES, revoked=("beta",), rev=2)


@pytest.fixture
def world():
    world = World(*NAMES)
    for host in world.hosts[1:]:
        for entity in (agent("worker", host.name, role="coder"), agent(f"only-{host.name}", host.name)):
            host.run(ask.AttachRequested(host.call(), entity))
    world.open()
    return world


def test_a_send_to_a_revoked_host_fails_without_a_publish(world):
    alpha = world.hosts[0]
    alpha.trust(WITHOUT_BETA)
    msg_id = alpha.send("worker@beta")
    assert (alpha.sent_state(msg_id), alpha.pop_publishes()) == ("failed(host-revoked)", [])
    call = alpha.call()
    alpha.run(ask.RetryRequested(call, alpha.sent(msg_id), b"task"))
    assert (alpha.results[call].code, alpha.results[call].reason) == (FAILED, "host-revoked")


def test_a_question_to_a_revoked_host_is_refused(world):
    alpha = world.hosts[0]
    alpha.trust(WITHOUT_BETA)
    call = alpha.call()
    fields = {"body": b"?", "msg_id": alpha.new_id(), "trace_id": TRACE, "turn_id": "t"}
    alpha.run(ask.AskRequested(call, sender=alpha.gid("human"), to="worker@beta", **fields))
    assert (alpha.results[call].code, alpha.results[call].reason) == (FAILED, "host-revoked")
    assert alpha.pop_publishes() == []


def test_names_roles_and_groups_exclude_a_revoked_host(world):
    alpha = world.hosts[0]
    roster = alpha.gateway.roster
    assert isinstance(roster.resolve("only-beta"), Target)
    alpha.trust(WITHOUT_BETA)
    assert [roster.resolve(address).host for address in ("worker", "role:coder")] == ["gamma", "gamma"]
    assert isinstance(roster.resolve("only-beta"), UnknownRecipient)
    assert {target.host for target in roster.members("broadcast.all")} == {"gamma"}


def test_open_messages_to_a_revoked_host_are_finished(world):
    alpha, beta, _ = world.hosts
    msg_id, _ = send_task(alpha, beta)
    alpha.trust(WITHOUT_BETA)
    assert alpha.sent_state(msg_id) == "unconfirmed(host-removed)"


def test_a_late_receipt_keeps_the_reason_why_no_reply_is_expected(world):
    alpha, beta, _ = world.hosts
    msg_id, _ = send_task(alpha, beta)
    alpha.trust(WITHOUT_BETA)
    alpha.await_answer(msg_id)
    alpha.trust(fleet_of(NAMES, rev=3))
    beta.inject(msg_id, "worker")
    world.settle()
    assert (alpha.sent_state(msg_id), alpha.sent(msg_id).answer) == ("injected(host-revoked)", "ended")


def test_a_late_failure_replaces_the_end_of_a_wait(world):
    alpha, beta, _ = world.hosts
    msg_id, _ = send_task(alpha, beta)
    alpha.trust(WITHOUT_BETA)
    alpha.await_answer(msg_id)
    alpha.trust(fleet_of(NAMES, rev=3))
    row = alpha.sent(msg_id)
    alpha.receive(failed(beta, alpha, *row.key, row.leaf))
    assert outcome_of(alpha.sent(msg_id)) is Outcome.FAILED


def test_a_revocation_during_a_store_failure_is_applied_when_the_store_recovers(world):
    alpha, beta, _ = world.hosts
    outgoing = alpha.send("human@beta")
    incoming = beta.send("human@alpha")
    world.settle()
    alpha.store_broken = True
    alpha.trust(WITHOUT_BETA)
    alpha.store_broken = False
    alpha.run(StoreRecovered())
    assert alpha.state(incoming, "human") == "failed(revoked)"
    assert alpha.sent_state(outgoing) == "unconfirmed(host-removed)"


@pytest.mark.parametrize("restarts", [False, True])
def test_a_revocation_of_a_lead_outlasts_a_store_failure(restarts):
    alpha, beta, _ = two_leads()
    msg_id = beta.coord("lead-a")
    route_between(beta, alpha)
    alpha.store_broken = True
    alpha._leads_fleet = leads_fleet({"alpha": "lead-a", "beta": "lead-b"}, revoked=["beta"], rev=2)
    alpha.trust_leads(alpha._leads_fleet)
    alpha.store_broken = False
    if restarts:
        alpha.start()
    else:
        alpha.run(StoreRecovered())
    assert alpha.state(msg_id, "lead") == "failed(revoked)"


def test_a_reply_to_a_revoked_host_is_not_sent(world):
    alpha, beta, _ = world.hosts
    msg_id, _ = send_task(alpha, beta)
    beta.inject(msg_id, "worker")
    beta.trust(fleet_of(NAMES, revoked=("alpha",), rev=2))
    beta.pop_publishes()
    automatic = beta.new_id()
    beta.perform(
        beta.gateway.components.auto_replier.send(
            beta.row(msg_id, "worker"), AutoReply(automatic, b"done"), beta.clock.now
        )
    )
    assert [beta.sent_state(reply) for reply in (automatic, beta.reply(msg_id, "worker"))] == 2 * [
        "failed(host-revoked)"
    ]
    assert "REPLY" not in [publish.envelope.kind for publish in beta.pop_publishes()]


def test_a_revoked_host_delivers_only_local_messages(world):
    alpha, beta, _ = world.hosts
    queued, _ = send_task(alpha, beta)
    beta.trust(WITHOUT_BETA)
    assert beta.state(queued, "worker") == "failed(host-revoked)"
    alpha.broadcast()
    (publish,) = alpha.pop_publishes()
    arrivals = [beta.receive(alpha.signed(publish), inbox) for inbox in beta.owners(publish.envelope)]
    assert [summarise(actions)[-1] for actions in arrivals] == ["reject", "reject"]
    assert beta.state(beta.send("worker"), "worker") == "waiting"


def test_a_revoked_host_sends_nothing(world):
    _, beta, _ = world.hosts
    beta.trust(WITHOUT_BETA)
    beta.pop_publishes()
    assert beta.sent_state(beta.send("worker@gamma")) == "failed(revoked)"
    beta.broadcast()
    assert beta.pop_publishes() == []


def test_a_retired_key_does_not_cut_its_host_off(world):
    alpha = world.hosts[0]
    entry = WITHOUT_BETA.hosts["beta"]
    rotated = replace(entry, keys=(*entry.keys, replace(entry.keys[0], gen=2)))
    alpha.trust(replace(WITHOUT_BETA, hosts={**WITHOUT_BETA.hosts, "beta": rotated}))
    alpha.send("worker@beta")
    assert summarise(alpha.pop_publishes()) == ["publish SEND"]


def test_a_message_to_a_revoked_lead_fails():
    alpha, _, _ = two_leads()
    alpha.trust_leads(leads_fleet({"alpha": "lead-a", "beta": "lead-b"}, revoked=["beta"], rev=2))
    assert alpha.sent_state(alpha.coord("lead-b")) == "failed(host-revoked)"
    assert alpha.gateway.leads.other_leads() == []


@pytest.mark.parametrize("revoked", ["alpha", "beta"])
@pytest.mark.parametrize("waits_first", [True, False])
def test_a_wait_for_a_reply_ends_with_the_revocation_of_either_host(world, revoked, waits_first):
    alpha, beta, _ = world.hosts
    msg_id, _ = send_task(alpha, beta)
    beta.inject(msg_id, "worker")
    world.settle()
    call = alpha.await_answer(msg_id) if waits_first else None
    alpha.trust(fleet_of(NAMES, revoked=(revoked,), rev=2))
    call = call or alpha.await_answer(msg_id)
    (row,) = alpha.results[call].rows
    assert (row.state, row.answer, row.reason) == ("injected", "ended", "host-revoked")


def test_a_wait_for_a_reply_to_an_undelivered_message_ends_too(world):
    alpha, beta, _ = world.hosts
    call = alpha.await_answer(send_task(alpha, beta)[0])
    alpha.trust(WITHOUT_BETA)
    assert [(row.state, row.reason) for row in alpha.results[call].rows] == [("unconfirmed", "host-removed")]


def test_a_revoked_host_ends_its_own_messages_that_get_no_last_receipt(world):
    alpha, beta, _ = world.hosts
    call = alpha.await_answer(send_task(alpha, beta)[0])
    alpha.trust(fleet_of(NAMES, revoked=("alpha",), rev=2))
    assert call not in alpha.results
    alpha.wait(LAST_RECEIPTS_S)
    assert [(row.state, row.reason) for row in alpha.results[call].rows] == [("unconfirmed", "host-removed")]


def test_an_open_question_ends_with_the_revocation(world):
    alpha = world.hosts[0]
    question = alpha.new_id()
    fields = {"body": b"?", "msg_id": question, "trace_id": TRACE, "turn_id": "t" * 32}
    alpha.run(ask.AskRequested(alpha.call(), sender=alpha.gid("human"), to="worker@beta", **fields))
    alpha.settle_publish(*alpha.pop_publishes())
    alpha.trust(WITHOUT_BETA)
    assert alpha.sent_state(question) == "failed(host-revoked)"


@pytest.mark.parametrize("revoked", ["beta", "gamma"])
def test_a_waiting_task_ends_instead_of_waking_its_model_after_a_revocation(world, revoked):
    _, beta, gamma = world.hosts
    model = Model(world, gamma, "model")
    task = beta.send("model@gamma")
    model.take()
    model.start("a")
    model.end(b"Started.")
    gamma.trust(fleet_of(NAMES, revoked=(revoked,), rev=2))
    gamma.wait(1)
    assert (gamma.state(task, "model"), model.queued()) == ("injected(host-revoked)", [])
    assert not gamma.gateway.roster.entities[model.gid].waits


def test_a_send_that_a_revocation_overtakes_says_that_no_reply_will_come(world):
    alpha = world.hosts[0]
    alpha.send("worker@beta")
    alpha.write_publish(*alpha.pop_publishes())
    alpha.trust(WITHOUT_BETA)
    (row,) = alpha.results[max(alpha.results)].rows
    assert (row.state, row.reason, row.answer) == ("unconfirmed", "host-removed", "ended")


@pytest.mark.parametrize("has_changed", [False, True])
def test_a_new_fleet_file_recovers_a_receipt_that_a_relay_has_dropped(world, has_changed):
    alpha, beta, _ = world.hosts
    msg_id = alpha.send("worker@beta", wants_reply=False)
    world.settle()
    beta.inject(msg_id, "worker")
    beta.wait(1)
    for receipt in beta.pop_publishes():
        beta.write_publish(receipt)
        beta.settle_publish(receipt)
    if has_changed:
        alpha.trust(fleet_of(NAMES, rev=2))
    alpha.wait(REFUSED_DELAY_S)
    world.settle()
    assert alpha.sent_state(msg_id) == ("injected" if has_changed else "confirmed")
