"""Receipts that a reply may overtake are delayed briefly, and are never lost by that."""

import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.state.receipt_queue import RECEIPT_DELAY_S
from tests.support.core.builders import pair, summarise
from tests.support.core.messages import send_task


def deliver(outcome="submitted", **options):
    world, alpha, beta = pair()
    beta.gateway.components.receipts._delay_s = RECEIPT_DELAY_S
    msg_id, _ = send_task(alpha, beta, **options)
    beta.ready(msg_id, "worker")
    return world, alpha, beta, msg_id, summarise(beta.finish_write(msg_id, "worker", outcome))


def test_the_receipt_of_a_request_is_sent_after_the_delay():
    world, _, beta, msg_id, actions = deliver()
    assert actions == ["record injected owed"]
    world.clock.advance(RECEIPT_DELAY_S)
    beta.expire()
    world.settle()
    assert beta.row(msg_id, "worker").notified


def test_a_prompt_reply_overtakes_the_receipt_which_still_reports_the_transport():
    world, alpha, beta, msg_id, _ = deliver()
    beta.reply(msg_id, "worker")
    world.settle()
    key = msg_id, beta.gid("worker")
    assert alpha.gateway.outbox.get(key).answered_by
    assert not beta.row(msg_id, "worker").notified
    world.clock.advance(RECEIPT_DELAY_S)
    beta.expire()
    world.settle()
    assert alpha.gateway.outbox.get(key).via == beta.row(msg_id, "worker").via != ""


def test_a_shutdown_sends_delayed_receipts():
    _, _, beta, _, _ = deliver()
    assert summarise(beta.run(ev.Leaving()))[-2:] == ["publish INJECTED alpha", "publish PRESENCE gateway"]


@pytest.mark.parametrize("options", [{"wants_reply": False}, {"outcome": "unconfirmed"}])
def test_other_receipts_are_not_delayed(options):
    *_, actions = deliver(**options)
    assert actions[-1].startswith("publish")


def test_the_receipt_that_a_pull_agents_reply_implies_is_delayed():
    world, alpha, beta = pair()
    alpha.gateway.components.receipts._delay_s = RECEIPT_DELAY_S
    msg_id = beta.send("lead@alpha")
    world.settle()
    alpha.pull("lead")
    alpha.reply(msg_id, "lead")
    assert summarise(alpha.last) == ["record drained owed", "publish REPLY"]
    world.settle()
    assert not alpha.row(msg_id, "lead").notified
    world.clock.advance(RECEIPT_DELAY_S)
    alpha.expire()
    world.settle()
    assert beta.gateway.outbox.get((msg_id, alpha.gid("lead"))).state == "drained"
