"""Senders' outcomes when the recipient's store was restored while their messages were at the broker."""

from __future__ import annotations

import pytest

from fleettrio.core.model.requests import AttachRequested
from fleettrio.ids import WallMs
from fleettrio.wire.envelope import Kind
from tests.support.core.builders import agent, pair
from tests.support.core.messages import failed, outcome, signed_query


def queried_too_early():
    """Restore beta, and let a QUERY overtake the message to its pull client."""
    world, alpha, beta = pair(reporters=("beta",))
    beta.run(AttachRequested(beta.call(), agent("reader", "beta", takes="pull", transport="pull")))
    beta.wait(2)
    world.settle()
    msg_id = alpha.send("reader@beta")
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    world.clock.advance(1)
    beta.store_created_at = WallMs(world.clock.wall)
    beta.start()
    beta.open()
    row = alpha.sent(msg_id)
    beta.receive(signed_query(Kind.QUERY, alpha, beta, (*row.key, row.leaf)))
    world.settle()
    assert alpha.sent_state(msg_id) == "unconfirmed(ledger-lost)"
    return world, alpha, beta, row, alpha.signed(publish)


def alarms(host) -> list[str]:
    return [entry.what for entry in host.journal if entry.alarm]


def test_message_read_after_a_restore_ends_as_drained() -> None:
    world, alpha, beta, row, message = queried_too_early()
    beta.receive(message)
    world.settle()
    assert alpha.sent_state(row.msg_id) == "held"
    assert beta.drain("reader") == [row.msg_id]
    world.settle()
    assert (alpha.sent_state(row.msg_id), alarms(alpha)) == ("drained", [])


@pytest.mark.parametrize("state", ["injected", "drained", "expired", "superseded"])
def test_any_outcome_replaces_ledger_lost_and_is_not_doubted_again(state: str) -> None:
    _, alpha, beta, row, _ = queried_too_early()
    for each in (state, "unconfirmed"):
        alpha.receive(outcome(beta, alpha, (*row.key, row.leaf, each)))
    assert (alpha.sent_state(row.msg_id), alarms(alpha)) == (state, [])


@pytest.mark.parametrize("reason", ["expired", "refused: expired at beta"])
def test_message_that_expires_at_the_broker_after_a_restore_ends_as_expired(reason: str) -> None:
    _, alpha, beta, row, _ = queried_too_early()
    alpha.receive(failed(beta, alpha, *row.key, row.leaf, reason))
    assert (alpha.sent(row.msg_id).state, alarms(alpha)) == ("expired", [])


def test_older_message_is_not_injected_when_its_recipient_changes_to_push_delivery() -> None:
    _, _, beta, row, message = queried_too_early()
    beta.receive(message)
    beta.run(AttachRequested(beta.call(), agent("reader", "beta")))
    assert (beta.state(row.msg_id, "reader"), beta.deliveries) == ("unconfirmed(ledger-lost)", [])
