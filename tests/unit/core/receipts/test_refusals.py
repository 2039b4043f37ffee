"""A refusal is reported to the signing host, and never triggers a refusal in return."""

import msgspec
import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.model.envelopes import control
from fleettrio.core.model.requests import DetachRequested
from fleettrio.core.model.topology import ControlQueue
from fleettrio.core.receipts import refusals
from fleettrio.ids import HostId, Leaf
from fleettrio.wire.bodies import Failed, Outcome
from fleettrio.wire.envelope import Kind
from tests.support.core.builders import TRACE, World, fleet_of, pair, summarise
from tests.support.core.messages import injected, send_task, signed_send


def test_refusal_of_validly_signed_message_is_reported_and_rejected() -> None:
    _, alpha, beta = pair()
    gone = signed_send(alpha, "lead", beta.gid("worker"))
    stale = beta.arrival(gone)
    beta.run(DetachRequested(beta.call(), beta.gid("worker"), forget=True))
    beta.pop_publishes()
    actions = beta.run(stale)
    assert summarise(actions) == ["note refused recipient-gone", "publish FAILED alpha", "reject"]
    (receipt,) = beta.pop_publishes()
    assert Failed.from_bytes(receipt.body).reason == "refused: recipient-gone at beta"


def test_one_way_trust_is_recorded_on_both_hosts() -> None:
    _, alpha, beta = pair()
    beta.trust(fleet_of(("beta",), rev=2))
    msg_id, actions = send_task(alpha, beta)
    assert summarise(actions) == ["note refused unknown-host", "peer alpha", "publish FAILED alpha", "reject"]
    (receipt,) = beta.pop_publishes()
    alpha.receive(beta.signed(receipt))
    assert alpha.sent_state(msg_id) == "failed(refused: unknown-host at beta)"
    assert alpha.peers[beta.name].refuses_us == "unknown-host"
    assert beta.peers[alpha.name].we_refuse == "unknown-host"


def test_refused_message_is_accepted_once_host_is_trusted() -> None:
    _, alpha, beta = pair()
    beta.trust(fleet_of(("beta",), rev=2))
    parsed = signed_send(alpha, "lead", beta.gid("worker"))
    beta.receive(parsed)
    assert parsed.envelope.msg_id not in {msg_id for msg_id, _ in beta.ledger}
    assert summarise(beta.trust(fleet_of(("alpha", "beta"), rev=3))) == ["peer alpha"]
    assert summarise(beta.receive(parsed)) == ["commit waiting", "ack", "reserve"]


@pytest.mark.parametrize("then", ["a second passes", "the link returns", "the daemon stops"])
def test_every_message_of_an_untrusted_host_fails_promptly(then: str) -> None:
    world, alpha, beta = pair()
    beta.trust(fleet_of(("beta",), rev=2))
    msg_ids = [send_task(alpha, beta)[0] for _ in range(10)]
    assert summarise(beta.out) == ["publish FAILED alpha"]
    world.settle()
    if then == "the link returns":
        beta.run(ev.SessionClosed(1, "reset"))
        beta.wait(2)
        beta.open()
    _ = beta.run(ev.Leaving()) if then == "the daemon stops" else beta.wait(1)
    assert [publish.envelope.kind for publish in beta.out].count(Kind.OUTCOME) == 1
    world.settle()
    assert {alpha.sent_state(msg_id) for msg_id in msg_ids} == {"failed(refused: unknown-host at beta)"}


def test_reports_of_a_flood_are_bounded_in_rate_and_number(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(refusals, "MAX_BACKLOG", 1_100)
    _, alpha, beta = pair()
    beta.trust(fleet_of(("beta",), rev=2))
    forgery = beta.arrival(signed_send(alpha, "lead", beta.gid("worker")))
    for _ in range(2):  # the backlog has room again afterwards
        beta.run(*[forgery] * 1_500)
        assert summarise(beta.pop_publishes()) == ["publish FAILED alpha"]
        for sizes in ([256] * 4, [76], []):
            beta.wait(1)
            batches = [publish for publish in beta.pop_publishes() if publish.envelope.kind == Kind.OUTCOME]
            assert [len(Outcome.from_bytes(publish.body).fates) for publish in batches] == sizes


def test_trusted_host_is_notified_of_every_refusal() -> None:
    _, alpha, beta = pair()
    for _ in range(3):
        parsed = signed_send(alpha, "lead", beta.gid("worker"))
        late = beta.arrival(parsed)
        assert isinstance(late, ev.Arrived)
        beta.clock.advance(0)
        beta.receive(parsed)
        other = alpha.sign(parsed.envelope, b"other bytes")
        assert "publish FAILED alpha" in summarise(beta.receive(other))


def test_refused_receipts_and_heartbeats_are_not_reported() -> None:
    world, alpha, beta = pair()
    beta.trust(fleet_of(("beta",), rev=2))
    alpha.run(ev.HeartbeatDue())
    (heartbeat,) = alpha.pop_publishes()
    assert summarise(beta.receive(alpha.signed(heartbeat))) == ["note refused unknown-host", "peer alpha", "ack"]
    receipt = injected(alpha, beta, alpha.new_id(), beta.gid("worker"), Leaf(b"x" * 32))
    assert summarise(beta.receive(receipt)) == ["note refused unknown-host", "reject"]
    world.clock.advance(5)


def test_unknown_kind_is_reported_to_sender() -> None:
    _, alpha, beta = pair()
    envelope = control(alpha.gateway.settings.me, Kind.PING, beta.name, trace_id=TRACE, now=alpha.clock.now)
    future = alpha.sign(msgspec.structs.replace(envelope, kind="DANCE", msg_id=alpha.new_id()), b"")
    actions = summarise(beta.receive(future, ControlQueue(beta.name)))
    assert actions == ["note refused unknown-kind", "publish FAILED alpha", "reject"]


def test_kind_from_newer_version_is_refused_as_unknown() -> None:
    _, alpha, beta = pair()
    del beta.gateway.components.dispatcher.control[Kind.TRACE]  # simulate an older version
    envelope = control(alpha.gateway.settings.me, Kind.TRACE, beta.name, trace_id=TRACE, now=alpha.clock.now)
    trace = alpha.sign(msgspec.structs.replace(envelope, msg_id=alpha.new_id()), b"\xa0")
    assert summarise(beta.receive(trace))[0] == "note refused unknown-kind"


def test_invalid_body_is_refused_as_malformed() -> None:
    _, alpha, beta = pair()
    envelope = control(alpha.gateway.settings.me, Kind.QUERY, beta.name, trace_id=TRACE, now=alpha.clock.now)
    malformed = alpha.sign(msgspec.structs.replace(envelope, msg_id=alpha.new_id()), b"\xff")
    assert summarise(beta.receive(malformed)) == ["note refused malformed", "publish FAILED alpha", "reject"]


def test_unknown_hosts_cannot_fill_roster() -> None:
    world = World("beta")
    world.open()
    (beta,) = world.hosts
    strangers = World(*(f"s{number}" for number in range(80))).hosts
    for stranger in strangers:
        beta.receive(signed_send(stranger, "human", beta.gid("worker")))
    assert len(beta.gateway.roster.peers) <= 64
    assert beta.gateway.refusal_counts["unknown-host"] == 80


def test_clock_skew_is_recorded_from_refused_heartbeat() -> None:
    _, alpha, beta = pair()
    alpha.run(ev.HeartbeatDue())
    (heartbeat,) = alpha.pop_publishes()
    parsed = alpha.signed(heartbeat)
    beta.clock.shift_wall(-120)
    assert summarise(beta.receive(parsed)) == ["note refused future", "peer alpha", "ack"]
    assert beta.gateway.roster.peers[HostId("alpha")].offset_ms == 120_000
