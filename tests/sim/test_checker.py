"""The checker, on histories that are written by hand."""

import dataclasses

import pytest

from tests.sim.checker import Exemptions, find_violations
from tests.sim.history import REVOKED, Message, Party, Status
from tests.sim.tiers import Tier
from tests.sim.world import World

SENDER = Party("a", "lead", "alpha", is_push=False)
TO = Party("b", "w1", "beta", is_push=True)
RETRY = None
REFUSED_AS_EXPIRED = ("expired", "refused: expired at beta", "peer")
LEDGER_LOST = ("unconfirmed", "ledger-lost", "peer")
RECALLED = ("recalled", "", "peer")


def violations(*steps):
    """Check an undelivered message that its host has cause to refuse. A step is `RETRY` or (state, reason, source)."""
    history = World(0).history
    history.record_fault("untrusted", "beta")
    history.record_fault("lost store", "beta")
    message = Message(1, "id", SENDER, TO, "SEND", "idle", sent_at=0.0, expires_at=6.0, send_state="confirmed")
    history.record_send(message)
    for step in steps:
        if step is RETRY:
            history.record_retry(message)
        else:
            history.statuses.append(Status(1.0, "id", TO.gid, *step, False, 1.0, len(history.statuses)))
    return find_violations(history)


@pytest.mark.parametrize("then", [RECALLED, ("failed", "refused: future at beta", "peer")], ids=["recalled", "failed"])
def test_only_a_retry_gives_a_refused_message_another_outcome(then):
    assert violations(REFUSED_AS_EXPIRED, RETRY, then) == []
    assert violations(REFUSED_AS_EXPIRED, then)
    assert violations(RETRY, REFUSED_AS_EXPIRED, then)
    assert violations(("expired", "", "peer"), RETRY, then)


def test_only_the_recipients_ledger_resolves_ledger_lost():
    assert violations(LEDGER_LOST, ("expired", "", "peer")) == []
    assert violations(LEDGER_LOST, REFUSED_AS_EXPIRED)
    assert violations(LEDGER_LOST, ("expired", "expired", "report"))


def sent(state, reason="", *, stores=(), tier=Tier.C):
    """Return a history in which a message is sent at 10 s, injected from these stores, and reported in this state."""
    world = World(0, has_files=False)
    world.tier = tier
    history = world.history
    history.record_fault("exit", "beta")  # too early to explain anything
    world.now = 10.0
    message = Message(1, "id", SENDER, TO, "SEND", "idle", sent_at=10.0, expires_at=900.0, send_state="confirmed")
    history.record_send(message)
    for store in stores:
        history.record_injection(message.body.decode(), TO, store)
    history.statuses.append(Status(11.0, "id", TO.gid, state, reason, "peer", False, 11.0, 0))
    return history


@pytest.mark.parametrize(
    ("state", "reason", "fault", "subject"),
    [
        ("unconfirmed", "crashed", "exit", "beta"),
        ("unconfirmed", "ledger-lost", "lost store", "beta"),
        ("unconfirmed", "", "aborted call", TO.gid),
        ("failed", "nacked", "rejected", "id"),
        ("failed", "refused: unknown-host at beta", "untrusted", "beta"),
    ],
)
def test_only_a_fault_that_met_the_message_excuses_its_loss(state, reason, fault, subject):
    history = sent(state, reason)
    history.record_fault(fault, "another")
    assert find_violations(history)
    history.record_fault(fault, subject)
    assert find_violations(history) == []


def test_only_a_loss_between_its_hosts_excuses_a_late_receipt():
    history = sent("confirmed", stores=[1])
    history.settled_at = 200.0
    history.statuses.append(Status(900.0, "id", TO.gid, "injected", "", "peer", False, 10.0, 1))
    history.record_fault("lost receipt", ("alpha", "beta"))
    assert find_violations(history)
    history.record_fault("lost receipt", ("beta", "alpha"))
    assert find_violations(history) == []


@pytest.mark.parametrize(("kind", "host"), [("COORD", "beta"), ("COORD", "gamma"), ("SEND", "beta")])
def test_a_lost_store_excuses_a_late_receipt_only_from_another_fleet(kind, host):
    history = sent("held", stores=[1])
    history.messages[1, TO.gid].kind = kind
    history.settled_at = 200.0
    history.statuses.append(Status(900.0, "id", TO.gid, "injected", "", "peer", False, 10.0, 1))
    history.record_fault("lost store", host)
    assert (find_violations(history) == []) == ((kind, host) == ("COORD", "beta"))


@pytest.mark.parametrize("stores", [[], [1]])
def test_a_message_with_an_explained_refusal_must_still_not_be_delivered(stores):
    history = sent("failed", "refused: key-generation at beta", stores=stores)
    assert find_violations(history)
    history.explained_refusals[1, TO.gid] = ("refused: key-generation",)
    assert bool(find_violations(history)) == bool(stores)


@pytest.mark.parametrize("exemption", [REVOKED, "erased", "sender replaced"])
@pytest.mark.parametrize(("tier", "store", "codes"), [(Tier.A, 1, ["P2"]), (Tier.A, 2, []), (Tier.B, 2, ["P2"])])
def test_only_another_store_in_tier_a_may_inject_a_message_again(exemption, tier, store, codes):
    history = sent("injected", stores=[1, store], tier=tier)
    history.exempt[1, TO.gid] = exemption
    assert [violation.split()[0] for violation in find_violations(history)] == codes


@pytest.mark.parametrize("tier", Tier)
@pytest.mark.parametrize("has_lost_store", [False, True])
def test_only_a_broken_assumption_in_tier_a_excuses_a_false_failure(tier, has_lost_store):
    history = sent("recalled", stores=[1], tier=tier)
    if has_lost_store:
        history.record_fault("lost store", "beta")
    assert bool(find_violations(history)) == (tier is not Tier.A or not has_lost_store)


@pytest.mark.parametrize("state", ["injected", "drained", "answered"])
def test_nothing_excuses_a_false_success(state):
    history = sent("injected", stores=[1], tier=Tier.A) if state == "answered" else sent(state, tier=Tier.A)
    history.statuses[0] = dataclasses.replace(history.statuses[0], is_answered=state == "answered")
    history.exempt[1, TO.gid] = "sender replaced"
    assert len(find_violations(history)) == 1


def test_only_the_first_exemption_that_holds_is_counted():
    exempt = Exemptions()
    assert not exempt.apply("order", refused=False)
    assert exempt.apply("order", retried=[], unseen_nack=True, refused=True)
    assert exempt == {"order: unseen nack": 1}


def overtaken(**fields):
    """Return a history in which the first of two messages with these fields is delivered last."""
    history = World(0, has_files=False).history
    for number in (2, 1):
        message = Message(number, f"id{number}", SENDER, TO, "SEND", "idle", 0.0, 900.0, **fields)
        history.record_send(message)
        history.record_injection(message.body.decode(), TO, 1)
        history.statuses.append(Status(1.0, message.msg_id, TO.gid, "injected", "", "peer", False, 1.0, 1))
    return history


@pytest.mark.parametrize("is_rejected", [False, True])
@pytest.mark.parametrize("is_unseen", [False, True])
def test_a_queued_message_loses_its_place_if_its_sender_missed_a_rejection(is_rejected, is_unseen):
    history = overtaken(route="queue", send_state="queued")
    if is_rejected:
        history.record_fault("rejected", "id1")
    if is_unseen:
        history.statuses.insert(0, Status(0.5, "id1", TO.gid, "outcome-unknown", "no-confirm", "", False, 0.5, 0))
    assert [one.split()[0] for one in find_violations(history)] == ([] if is_rejected and is_unseen else ["P7"])


@pytest.mark.parametrize("is_dropped", [False, True])
@pytest.mark.parametrize("was_resent", [False, True])
def test_a_resent_reply_loses_its_place_only_if_the_broker_lost_it(is_dropped, was_resent):
    history = overtaken(send_state="confirmed", was_resent=was_resent)
    history.dropped = {1} if is_dropped else set()
    assert [one.split()[0] for one in find_violations(history)] == ([] if is_dropped and was_resent else ["P7"])
