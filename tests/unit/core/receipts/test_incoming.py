"""Authorisation of delivery receipts, and the outbox transitions that they cause."""

import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model.requests import PingRequested
from fleettrio.ids import Gid, Leaf, MsgId
from tests.support.core.builders import Host, World, summarise
from tests.support.core.messages import failed, injected, outcome, send_task

OTHER_LEAF = Leaf(b"x" * 32)


def three_hosts(reporters: tuple[str, ...] = ()) -> tuple[World, Host, Host, Host, tuple[MsgId, Gid, Leaf]]:
    """Return three hosts and the `(msgId, gid, leaf)` of a message that alpha sent to beta."""
    world = World("alpha", "beta", "gamma", reporters=reporters)
    world.open()
    alpha, beta, gamma = world.hosts
    msg_id, _ = send_task(alpha, beta)
    row = alpha.sent(msg_id)
    return world, alpha, beta, gamma, (row.msg_id, row.gid, row.leaf)


def test_receipt_from_third_host_is_rejected() -> None:
    _, alpha, _, gamma, message = three_hosts()
    for receipt in (
        injected(gamma, alpha, *message),
        failed(gamma, alpha, *message),
        outcome(gamma, alpha, (*message, "drained")),
    ):
        assert [action.split()[0] for action in summarise(alpha.receive(receipt))] == ["note", "reject"]
    assert alpha.sent_state(message[0]) == "confirmed"


def test_receipt_with_wrong_id_leaf_or_recipient_is_rejected() -> None:
    _, alpha, beta, _, (msg_id, gid, leaf) = three_hosts()
    assert summarise(alpha.receive(injected(beta, alpha, beta.new_id(), gid, leaf))) == [
        "load",
        "load",
        "note not-party injected",
        "reject",
    ]
    assert summarise(alpha.receive(injected(beta, alpha, msg_id, gid, OTHER_LEAF))) == [
        "note not-party injected",
        "reject",
    ]
    assert summarise(alpha.receive(injected(beta, alpha, msg_id, beta.gid("human"), leaf))) == [
        "load",
        "load",
        "note not-party injected",
        "reject",
    ]
    assert alpha.sent_state(msg_id) == "confirmed"


def test_duplicate_receipt_changes_nothing() -> None:
    _, alpha, beta, _, message = three_hosts()
    receipt = injected(beta, alpha, *message)
    assert summarise(alpha.receive(receipt)) == ["sent injected", "ack"]
    assert summarise(alpha.receive(injected(beta, alpha, *message))) == ["ack"]


@pytest.mark.parametrize("second", ["expired", "recalled", "superseded", "failed", "drained"])
def test_first_terminal_status_wins_and_contradiction_is_journaled(second: str) -> None:
    _, alpha, beta, _, message = three_hosts()
    alpha.receive(injected(beta, alpha, *message))
    actions = summarise(alpha.receive(outcome(beta, alpha, (*message, second))))
    ending = [] if second == "drained" else ["sent injected(ledger-lost)"]
    assert actions == [f"note contradiction injected then {second}", *ending, "ack"]
    assert alpha.sent(message[0]).state == "injected"


@pytest.mark.parametrize("first", ["drained", "expired", "recalled", "superseded", "failed"])
def test_terminal_outbox_row_never_changes(first: str) -> None:
    _, alpha, beta, _, message = three_hosts()
    alpha.receive(outcome(beta, alpha, (*message, first)))
    before = alpha.sent(message[0])
    for state in ("injected", "unconfirmed", first):
        alpha.receive(outcome(beta, alpha, (*message, state)))
    for state in ("held", "waiting", "absent"):  # outdated receipts that were still in transit
        assert summarise(alpha.receive(outcome(beta, alpha, (*message, state)))) == ["ack"]
    assert alpha.sent(message[0]) == before


@pytest.mark.parametrize("last", ["drained", "expired", "recalled", "superseded", "failed", "unconfirmed", "injected"])
def test_held_can_move_to_any_outcome(last: str) -> None:
    _, alpha, beta, _, message = three_hosts()
    alpha.receive(outcome(beta, alpha, (*message, "held")))
    assert summarise(alpha.receive(outcome(beta, alpha, (*message, last)))) == [f"sent {last}", "ack"]


def test_unconfirmed_can_move_only_to_injected() -> None:
    _, alpha, beta, _, message = three_hosts()
    alpha.receive(outcome(beta, alpha, (*message, "unconfirmed")))
    assert summarise(alpha.receive(outcome(beta, alpha, (*message, "drained"))))[0].startswith("note contradiction")
    assert summarise(alpha.receive(injected(beta, alpha, *message))) == ["sent injected", "ack"]


@pytest.mark.parametrize("state", ["absent", "waiting", "injecting", "offered"])
def test_progress_receipt_changes_only_displayed_note(state: str) -> None:
    _, alpha, beta, _, message = three_hosts()
    assert summarise(alpha.receive(outcome(beta, alpha, (*message, state)))) == ["ack"]
    assert (alpha.sent_state(message[0]), alpha.gateway.outbox.progress_note(message[:2])) == ("confirmed", state)


@pytest.mark.parametrize("state", ["accepted", "written", "confirmed", "unknown", "outcome-unknown", "banana"])
def test_receipt_with_invalid_state_is_journaled_and_ignored(state: str) -> None:
    _, alpha, beta, _, message = three_hosts()
    alpha.receive(outcome(beta, alpha, (*message, "held")))
    assert summarise(alpha.receive(outcome(beta, alpha, (*message, state)))) == [f"note unknown-word {state}", "ack"]
    assert alpha.sent_state(message[0]) == "held"


def test_first_entry_wins_in_self_contradicting_receipt() -> None:
    _, alpha, beta, _, message = three_hosts()
    actions = summarise(alpha.receive(outcome(beta, alpha, (*message, "drained"), (*message, "failed"))))
    assert actions == ["sent drained", "ack"]


def test_delivery_receipt_overrides_dead_letter_report() -> None:
    _, alpha, beta, gamma, message = three_hosts(reporters=("gamma",))
    assert summarise(alpha.receive(failed(gamma, alpha, *message))) == ["sent unknown(overflow)", "ack"]
    assert summarise(alpha.receive(failed(gamma, alpha, *message))) == ["ack"]
    assert summarise(alpha.receive(injected(beta, alpha, *message))) == ["sent injected", "ack"]


def test_dead_letter_report_does_not_override_delivery_receipt() -> None:
    _, alpha, beta, gamma, message = three_hosts(reporters=("gamma",))
    alpha.receive(injected(beta, alpha, *message))
    assert summarise(alpha.receive(failed(gamma, alpha, *message))) == ["ack"]
    assert alpha.sent_state(message[0]) == "injected"


def test_reporter_may_send_only_failed_with_matching_leaf() -> None:
    _, alpha, _, gamma, (msg_id, gid, leaf) = three_hosts(reporters=("gamma",))
    assert summarise(alpha.receive(injected(gamma, alpha, msg_id, gid, leaf)))[-1] == "reject"
    assert summarise(alpha.receive(outcome(gamma, alpha, (msg_id, gid, leaf, "recalled"))))[-1] == "reject"
    assert summarise(alpha.receive(failed(gamma, alpha, msg_id, gid, OTHER_LEAF)))[-1] == "reject"
    assert alpha.sent_state(msg_id) == "confirmed"


def test_report_with_reason_expired_is_void_if_the_host_has_the_message() -> None:
    world, alpha, _, gamma, message = three_hosts(reporters=("gamma",))
    actions = alpha.receive(failed(gamma, alpha, *message, reason="expired"))
    assert summarise(actions) == ["sent unknown(expired)", "ack"]
    alpha.wait(1)
    world.settle()
    assert alpha.sent_state(message[0]) == "confirmed"


def test_delivery_receipt_overrides_earlier_refusal() -> None:
    """The message was refused, and then replayed once its key was known."""
    _, alpha, beta, _, message = three_hosts()
    alpha.receive(failed(beta, alpha, *message, reason="refused: key-generation at beta"))
    assert alpha.sent_state(message[0]) == "failed(refused: key-generation at beta)"
    assert summarise(alpha.receive(injected(beta, alpha, *message)))[-2:] == ["sent injected", "ack"]
    assert not [n for n in alpha.journal if n.what == "contradiction"]


def test_end_of_a_turn_overrides_earlier_refusal():
    _, alpha, beta, _, message = three_hosts()
    alpha.receive(failed(beta, alpha, *message, reason="refused: key-generation at beta"))
    alpha.receive(outcome(beta, alpha, (*message, "ended")))
    assert (alpha.sent_state(message[0]), alpha.sent(message[0]).answer) == ("injected", "ended")


def test_message_held_after_refusal_is_recalled_on_expiry() -> None:
    _, alpha, beta, _, message = three_hosts()
    alpha.receive(failed(beta, alpha, *message, reason="refused: key-generation at beta"))
    alpha.receive(outcome(beta, alpha, (*message, "held")))
    assert alpha.sent_state(message[0]) == "held"
    row = alpha.sent(message[0])
    alpha.wait((row.expires_at - row.ts) / 1000 + 31)
    assert alpha.sent(message[0]).recalling


def test_refusal_with_reason_expired_sets_state_expired() -> None:
    _, alpha, beta, _, message = three_hosts()
    alpha.receive(failed(beta, alpha, *message, reason="refused: expired at beta"))
    assert alpha.sent(message[0]).state == "expired"
    assert summarise(alpha.receive(outcome(beta, alpha, (*message, "recalled")))) == ["ack"]
    assert alpha.sent(message[0]).state == "expired"


def test_trust_refusal_is_stored_until_peer_accepts_a_message() -> None:
    _, alpha, beta, _, message = three_hosts()
    alpha.receive(failed(beta, alpha, *message, reason="refused: unknown-host at beta"))
    assert alpha.peers[beta.name].refuses_us == "unknown-host"
    again, _ = send_task(alpha, beta)
    row = alpha.sent(again)
    alpha.receive(injected(beta, alpha, row.msg_id, row.gid, row.leaf))
    assert alpha.peers[beta.name].refuses_us == ""


def test_answered_ping_clears_trust_refusal() -> None:
    world, alpha, beta, _, message = three_hosts()
    alpha.receive(failed(beta, alpha, *message, reason="refused: unknown-host at beta"))
    alpha.run(PingRequested(alpha.call(), beta.name, alpha.new_id()))
    world.settle()
    assert alpha.peers[beta.name].refuses_us == ""


def test_late_receipts_do_not_contradict_reply() -> None:
    world, alpha, beta, _, message = three_hosts()
    beta.inject(message[0], "worker")
    beta.pop_publishes()  # the receipt is delayed in a different queue
    beta.reply(message[0], "worker")
    world.settle()
    assert alpha.sent(message[0]).answered_by
    for late in ("unconfirmed", "held", "injected", "drained"):
        assert not [w for w in summarise(alpha.receive(outcome(beta, alpha, (*message, late)))) if w.startswith("note")]
    assert alpha.sent(message[0]).answered_by


def test_late_receipt_does_not_undo_reply_not_yet_stored() -> None:
    """The receipt's row is looked up after the REPLY was handled but before its write committed."""
    world, alpha, beta, _, message = three_hosts()
    beta.inject(message[0], "worker")
    (receipt,) = beta.pop_publishes()
    stale = dict(alpha.outbox)
    beta.reply(message[0], "worker")
    world.settle()
    alpha.outbox = stale
    alpha.receive(beta.signed(receipt))
    row = alpha.gateway.outbox.get(message[:2])
    assert row is not None
    assert row.answered_by
    assert alpha.sent(message[0]).answered_by == row.answered_by  # the receipt's write keeps the reply


def test_reply_to_expired_message_is_kept_and_journaled() -> None:
    _, alpha, beta, _, message = three_hosts()
    alpha.receive(outcome(beta, alpha, (*message, "expired")))
    (publish,) = [p for p in _reply(beta, message[0]) if p.envelope.kind == "REPLY"]
    actions = summarise(alpha.receive(beta.signed(publish)))
    assert "note contradiction expired then answered" in actions
    assert alpha.sent_state(message[0]) == "expired"
    assert alpha.sent(message[0]).answered_by


def _reply(beta: Host, msg_id: MsgId) -> list[do.Publish]:
    beta.inject(msg_id, "worker")
    beta.pop_publishes()
    beta.reply(msg_id, "worker")
    return beta.pop_publishes()
