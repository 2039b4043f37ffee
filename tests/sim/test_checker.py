"""The checker, on histories that are written by hand."""

from __future__ import annotations

import pytest

from tests.sim.checker import Exemptions, find_violations
from tests.sim.history import Message, Party, Status
from tests.sim.world import World

RETRY = None
REFUSED_AS_EXPIRED = ("expired", "refused: expired at beta", "peer")
LEDGER_LOST = ("unconfirmed", "ledger-lost", "peer")
RECALLED = ("recalled", "", "peer")


def violations(*steps):
    """Check an undelivered message between hosts with wrong clocks. A step is `RETRY` or (state, reason, source)."""
    history = World(0).history
    history.has_large_skew = True
    sender, to = Party("a", "lead", "alpha", is_push=False), Party("b", "w1", "beta", is_push=True)
    message = Message(1, "id", sender, to, "SEND", "idle", sent_at=0.0, expires_at=6.0, send_state="confirmed")
    history.record_send(message)
    for step in steps:
        if step is RETRY:
            history.record_retry(message)
        else:
            history.statuses.append(Status(1.0, "id", to.gid, *step, False, 1.0, len(history.statuses)))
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


def test_only_the_first_exemption_that_holds_is_counted():
    exempt = Exemptions()
    assert not exempt.apply("order", clone=False)
    assert exempt.apply("order", retried=[], large_skew=True, clone=True)
    assert exempt == {"order: large skew": 1}
