"""A dead letter is reported once, to the host that signed it."""

import msgspec
import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.rows import Report
from fleettrio.core.receipts.dead_letters import build_report
from fleettrio.ids import Leaf, WallMs
from fleettrio.wire.deaths import Death
from fleettrio.wire.envelope import Kind
from fleettrio.wire.signing import Parsed
from tests.support.core.builders import Host, World, fleet_of, pair, summarise

FLEET_FILE = fleet_of(("alpha", "beta", "gamma"))


def x_death(queue: str, reason: str = "expired") -> Death:
    return Death(reason, queue, "fleet.msg", 1, WallMs(0))


def sent(alpha: Host) -> Parsed:
    alpha.send("worker@beta", sender="lead")
    return alpha.signed(alpha.pop_publishes()[-1])


@pytest.mark.parametrize(
    ("broker", "expected"), [("expired", "expired"), ("maxlen", "overflow"), ("delivery_limit", "delivery-limit")]
)
def test_each_broker_reason_maps_to_failure_reason(broker: str, expected: str) -> None:
    _, alpha, beta = pair()
    message = sent(alpha)
    report = build_report(message, x_death(f"agent.{beta.gid('worker')}.inbox.v2.beta", broker), FLEET_FILE)
    assert report is not None
    assert (report.reason, report.host, report.gid, report.leaf) == (
        expected,
        "alpha",
        beta.gid("worker"),
        message.leaf,
    )


def test_rejected_message_or_missing_x_death_is_not_reported() -> None:
    _, alpha, beta = pair()
    message = sent(alpha)
    assert build_report(message, x_death(f"agent.{beta.gid('worker')}.inbox.v2.beta", "rejected"), FLEET_FILE) is None
    assert build_report(message, None, FLEET_FILE) is None


def test_copy_from_another_queue_is_not_reported() -> None:
    _, alpha, _ = pair()
    message = sent(alpha)
    for queue in (f"agent.{alpha.gid('lead')}.inbox.v2.alpha", "control.beta", "agent.", "nothing", ""):
        assert build_report(message, x_death(queue), FLEET_FILE) is None


@pytest.mark.parametrize(
    "queue", ["agent.", "agent.nobody.inbox.v2.beta", "agent.\x00\n", "control.beta", "nothing", ""]
)
def test_broadcast_from_invalid_queue_is_not_reported(queue: str) -> None:
    _, alpha, beta = pair()
    alpha.broadcast(sender="lead")
    message = alpha.signed(alpha.pop_publishes()[-1])
    assert build_report(message, x_death(f"agent.{beta.gid('worker')}.inbox.v2.beta"), FLEET_FILE) is not None
    assert build_report(message, x_death(queue), FLEET_FILE) is None


def test_control_request_from_inbox_queue_is_not_reported() -> None:
    _, alpha, _ = pair()
    message = sent(alpha)
    spawn = msgspec.structs.replace(message.envelope, kind=Kind.SPAWN, to="beta")
    request = msgspec.structs.replace(message, envelope=spawn)
    assert build_report(request, x_death("control.beta"), FLEET_FILE) is not None
    assert build_report(request, x_death("agent.beta.inbox.v2.beta"), FLEET_FILE) is None


def test_heartbeat_is_not_reported() -> None:
    _, alpha, _ = pair()
    alpha.run(ev.HeartbeatDue())
    heartbeat = next(p for p in alpha.pop_publishes() if p.envelope.kind == "PRESENCE")
    assert build_report(alpha.signed(heartbeat), x_death("roster.beta.1"), FLEET_FILE) is None


def fleet_with_report(*, granted: bool = True) -> tuple[World, Host, Host, Report]:
    """Return a fleet in which gamma is to report that a message from alpha to beta expired, and that report."""
    world = World("alpha", "beta", "gamma", reporters=("gamma",) if granted else ())
    world.open()
    alpha, beta, gamma = world.hosts
    alpha.send("worker@beta", sender="lead")
    (publish,) = [p for p in alpha.pop_publishes() if p.sent]
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    report = build_report(alpha.signed(publish), x_death(f"agent.{beta.gid('worker')}.inbox.v2.beta"), FLEET_FILE)
    assert report is not None
    gamma.pop_publishes()
    return world, alpha, gamma, report


def test_confirmed_report_is_journaled_and_resolves_call() -> None:
    _, _, gamma, report = fleet_with_report()
    assert summarise(gamma.run(ask.ReportRequested(7, report))) == ["publish FAILED alpha"]
    (receipt,) = gamma.pop_publishes()
    gamma.write_publish(receipt)
    assert summarise(gamma.settle_publish(receipt)) == ["note dead-letter expired", "resolve"]
    assert gamma.results[7] == "confirmed"


def test_unpublished_report_is_not_journaled() -> None:
    _, _, gamma, report = fleet_with_report()
    gamma.run(ask.ReportRequested(7, report))
    (receipt,) = gamma.pop_publishes()
    assert summarise(gamma.run(ev.PublishNotWritten(receipt.id, "broker-unreachable"))) == ["resolve"]
    assert gamma.results[7] == "broker-unreachable"


def test_sender_accepts_report_and_ignores_duplicate() -> None:
    world, alpha, gamma, report = fleet_with_report()
    gamma.run(ask.ReportRequested(7, report))
    world.settle()
    assert alpha.sent_state(report.msg_id) == "unknown(expired)"
    alpha.wait(1)
    world.settle()
    assert alpha.sent_state(report.msg_id) == "expired(expired)"
    assert alpha.sent(report.msg_id).said_by == "report"
    gamma.run(ask.ReportRequested(8, report))
    world.settle()
    assert alpha.sent_state(report.msg_id) == "expired(expired)"


def test_report_from_host_without_grant_is_rejected() -> None:
    world, alpha, gamma, report = fleet_with_report(granted=False)
    gamma.run(ask.ReportRequested(7, report))
    world.settle()
    assert alpha.sent_state(report.msg_id) == "confirmed"
    assert any(note.what == "not-party" for note in alpha.journal)


def test_report_with_wrong_leaf_is_rejected() -> None:
    world, alpha, gamma, report = fleet_with_report()
    gamma.run(ask.ReportRequested(7, msgspec.structs.replace(report, leaf=Leaf(b"\0" * 32))))
    world.settle()
    assert alpha.sent_state(report.msg_id) == "confirmed"


def test_report_from_recipients_host_can_be_overridden() -> None:
    """A dead letter can be resent, and its delivery then determines the final status."""
    world = World("alpha", "beta", reporters=("beta",))
    world.open()
    alpha, beta = world.hosts
    msg_id = alpha.send("worker@beta", sender="lead")
    (publish,) = [p for p in alpha.pop_publishes() if p.sent]
    message = alpha.signed(publish)
    alpha.write_publish(publish)
    report = build_report(message, x_death(f"agent.{beta.gid('worker')}.inbox.v2.beta", "maxlen"), FLEET_FILE)
    assert report is not None
    beta.run(ask.ReportRequested(7, report))
    world.settle()
    alpha.settle_publish(publish)
    alpha.wait(1)
    world.settle()
    assert (alpha.sent_state(msg_id), alpha.sent(msg_id).said_by) == ("failed(overflow)", "report")
    beta.receive(message)
    beta.inject(msg_id, "worker")
    world.settle()
    assert alpha.sent_state(msg_id) == "injected"


def test_republish_sends_bytes_unchanged_and_resolves_call() -> None:
    _, _, beta = pair()
    request = ask.RepublishRequested(3, "fleet.ops", "dlq.reported", True, 1_000, {"fleet": b"x", "sig": b"y"}, b"body")
    (action,) = beta.run(request)
    assert isinstance(action, do.Republish)
    assert (action.headers, action.body) == ({"fleet": b"x", "sig": b"y"}, b"body")
    beta.run(ev.PublishWritten((action.id,)))
    beta.run(ev.PublishSettled(action.id, "confirmed"))
    assert beta.results[3] == "confirmed"


def test_republish_without_link_resolves_without_publishing() -> None:
    _, _, beta = pair()
    beta.run(ev.SessionClosed(1, "gone"))
    assert summarise(beta.run(ask.RepublishRequested(3, "fleet.ops", "dlq.reported", True, 1_000, {}, b""))) == [
        "resolve"
    ]
