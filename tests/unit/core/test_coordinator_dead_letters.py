"""Dead-lettered COORD messages: who may report them, and how reports rank against the recipient's receipts."""

import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests
from fleettrio.core.model.rows import Report
from fleettrio.core.receipts.dead_letters import build_report
from fleettrio.daemon.methods.attention.items import unknown_items
from fleettrio.errors import UNKNOWN
from fleettrio.ids import Leaf, MsgId, WallMs
from fleettrio.wire.bodies import Failed
from fleettrio.wire.deaths import Death
from fleettrio.wire.envelope import Kind
from fleettrio.wire.signing import Parsed
from tests.support.core.builders import summarise
from tests.support.core.leads import Lead, leads_fleet, mailbox_gid, route_between, two_leads
from tests.support.core.views import view

LEADS = {"alpha": "lead-a", "beta": "lead-b", "gamma": "lead-c"}


def x_death(reason: str = "maxlen", queue: str = "lead.lead-b.mailbox") -> Death:
    return Death(reason, queue, "fleet.ops", 1, WallMs(0))


def undelivered_coord(*reporters: str) -> tuple[Lead, Lead, Lead, Parsed]:
    """Publish a COORD from alpha to beta without delivering it. Only `reporters` have the `report` grant."""
    hosts = two_leads(third="lead-c")
    for host in hosts:
        host.trust_leads(leads_fleet(LEADS, reporters=reporters, rev=2))
    alpha, beta, gamma = hosts
    alpha.coord("lead-b")
    (publish,) = alpha.pop_coordinator_publishes()
    return alpha, beta, gamma, alpha.publish_to_coordinator(publish)


def report_of(message: Parsed, reason: str = "maxlen") -> Report:
    report = build_report(message, x_death(reason), leads_fleet(LEADS))
    assert report is not None
    return report


def send_report(reporter: Lead, report: Report) -> list[do.Action]:
    return reporter.run_at_coordinator(requests.ReportRequested(reporter.call(), report))


def forged_report(host: Lead, msg_id: MsgId, leaf: Leaf, reason: str = "overflow") -> Parsed:
    """Build a report from a host that has not seen a dead letter."""
    body = Failed(gid=mailbox_gid("beta"), leaf=leaf, reason=reason, at=WallMs(host.clock.wall)).to_bytes()
    return host.signed_message(Kind.FAILED, "alpha", body, re=msg_id, depth=None)


@pytest.mark.parametrize(
    ("broker", "expected"),
    [
        ("maxlen", "unknown(overflow)"),
        ("expired", "unknown(expired)"),
        ("delivery_limit", "unknown(delivery-limit)"),
    ],
)
def test_sender_learns_why_its_message_was_dead_lettered(broker: str, expected: str) -> None:
    alpha, _, gamma, message = undelivered_coord("gamma")
    report = report_of(message, broker)
    assert (report.host, report.gid) == ("alpha", mailbox_gid("beta"))
    assert summarise(send_report(gamma, report)) == ["coordinator: publish FAILED alpha"]
    route_between(gamma, alpha)
    assert (alpha.sent_state(report.msg_id), view(alpha, report.msg_id).exit_code) == (expected, UNKNOWN)
    assert [item.reason for item in unknown_items(alpha.gateway)] == [report.reason]
    assert (alpha.out, gamma.out) == ([], [])


def test_sender_can_be_its_own_reporter() -> None:
    alpha, _, _, message = undelivered_coord("alpha")
    send_report(alpha, report_of(message))
    route_between(alpha, alpha)
    assert alpha.sent_state(message.envelope.msg_id) == "unknown(overflow)"


def test_confirmed_report_is_journalled_and_completes_the_call() -> None:
    _, _, gamma, message = undelivered_coord("gamma")
    gamma.run_at_coordinator(requests.ReportRequested(7, report_of(message)))
    (publish,) = gamma.pop_coordinator_publishes()
    gamma.run_at_coordinator(ev.PublishWritten((publish.id,)))
    assert summarise(gamma.run_at_coordinator(ev.PublishSettled(publish.id, "confirmed"))) == [
        "note dead-letter overflow",
        "resolve",
    ]
    assert gamma.results[7] == "confirmed"


def test_duplicate_report_changes_nothing() -> None:
    alpha, _, gamma, message = undelivered_coord("gamma")
    for _ in range(2):
        send_report(gamma, report_of(message))
        route_between(gamma, alpha)
    assert alpha.sent_state(message.envelope.msg_id) == "unknown(overflow)"
    assert [note.what for note in alpha.journal] == []


def test_report_from_a_host_without_the_grant_is_rejected() -> None:
    alpha, _, gamma, message = undelivered_coord("alpha")
    msg_id = message.envelope.msg_id
    for reason in ("overflow", "recipient-gone"):
        lines = summarise(alpha.receive_from_coordinator(forged_report(gamma, msg_id, message.leaf, reason)))
        assert lines == ["note not-party failed", "coordinator: reject"]
    assert alpha.sent_state(msg_id) == "confirmed"


def test_report_with_the_wrong_hash_is_rejected() -> None:
    alpha, _, gamma, message = undelivered_coord("gamma")
    lines = summarise(alpha.receive_from_coordinator(forged_report(gamma, message.envelope.msg_id, Leaf(bytes(32)))))
    assert lines == ["note not-party failed", "coordinator: reject"]
    assert alpha.sent_state(message.envelope.msg_id) == "confirmed"


def test_report_about_a_fleet_message_is_rejected_at_the_coordinator() -> None:
    alpha, _, gamma, _ = undelivered_coord("gamma")
    msg_id = alpha.send("worker")
    row = alpha.sent(msg_id)
    before = alpha.sent_state(msg_id)
    lines = summarise(alpha.receive_from_coordinator(forged_report(gamma, msg_id, row.leaf)))
    assert [line for line in lines if line != "load"] == ["note not-party failed", "coordinator: reject"]
    assert alpha.sent_state(msg_id) == before


@pytest.mark.parametrize("reporter", ["beta", "gamma"])
def test_recipients_receipt_overrides_a_report(reporter: str) -> None:
    """This holds even if the recipient's host sent the report, because a dead letter can be resent and accepted."""
    alpha, beta, gamma, message = undelivered_coord(reporter)
    msg_id = message.envelope.msg_id
    send_report(beta if reporter == "beta" else gamma, report_of(message))
    route_between(beta, alpha)
    route_between(gamma, alpha)
    assert alpha.sent_state(msg_id) == "unknown(overflow)"
    beta.receive_from_coordinator(message)
    route_between(beta, alpha)
    assert alpha.sent_state(msg_id) == "held"
    beta.drain("lead")
    route_between(beta, alpha)
    assert alpha.sent_state(msg_id) == "drained"
    assert [note.what for note in alpha.journal] == []


def test_report_after_the_recipients_receipt_is_ignored() -> None:
    alpha, beta, gamma, message = undelivered_coord("gamma")
    beta.receive_from_coordinator(message)
    route_between(beta, alpha)
    send_report(gamma, report_of(message))
    route_between(gamma, alpha)
    assert alpha.sent_state(message.envelope.msg_id) == "held"


def test_reporter_finds_its_own_ledger_row_under_the_leads_gid() -> None:
    """The mailbox's gid belongs to no local agent, so the row is stored under the lead's gid."""
    _, beta, _, message = undelivered_coord("beta")
    report = report_of(message)
    beta.receive_from_coordinator(message)
    assert (report.msg_id, beta.gateway.leads.local_gid(report.gid)) in beta.ledger
    assert beta.gateway.leads.local_gid(mailbox_gid("alpha")) == mailbox_gid("alpha")


@pytest.mark.parametrize("queue", ["lead.lead-c.mailbox", "lead.nobody.mailbox", "control.beta", "lead", "lead.", ""])
def test_dead_letter_from_another_queue_is_not_reported(queue: str) -> None:
    *_, message = undelivered_coord("gamma")
    assert build_report(message, x_death(queue=queue), leads_fleet(LEADS)) is None


def test_reporters_are_the_leads_whose_hosts_have_the_grant() -> None:
    alpha, _, _, _ = undelivered_coord("beta", "gamma")
    assert alpha.gateway.leads.reporters() == ["lead-b", "lead-c"]
    alpha.trust_leads(leads_fleet({**LEADS, "gamma": ""}, reporters=("gamma",), rev=3))
    assert alpha.gateway.leads.reporters() == []  # a host without a lead does not connect to the coordinator


def test_dead_letter_from_an_unpaired_mailbox_is_not_reported() -> None:
    *_, message = undelivered_coord("gamma")
    assert build_report(message, x_death(), leads_fleet({**LEADS, "beta": ""})) is None


def test_republish_goes_to_the_coordinators_broker() -> None:
    _, _, gamma, _ = undelivered_coord("gamma")
    request = requests.RepublishRequested(
        3, "fleet.ops", "dlq.reported", True, 1_000, {"fleet": b"x", "sig": b"y"}, b"body"
    )
    (action,) = gamma.run_at_coordinator(request)
    assert isinstance(action, do.AtCoordinator)
    assert isinstance(action.action, do.Republish)
    gamma.run_at_coordinator(ev.PublishSettled(action.action.id, "confirmed"))
    assert gamma.results[3] == "confirmed"


def test_republish_without_a_link_completes_the_call_and_sends_nothing() -> None:
    _, _, gamma, _ = undelivered_coord("gamma")
    gamma.run_at_coordinator(ev.SessionClosed(1, "gone"))
    request = requests.RepublishRequested(3, "fleet.ops", "dlq.reported", True, 1_000, {}, b"")
    assert summarise(gamma.run_at_coordinator(request)) == ["resolve"]
