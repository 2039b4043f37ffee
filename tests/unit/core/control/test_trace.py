"""Collecting a trace from all hosts, and listing those that do not respond."""

import msgspec

from fleettrio.core.control.trace import MAX_ROWS
from fleettrio.core.model import actions as do
from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import TraceCollected
from fleettrio.core.model.envelopes import control
from fleettrio.ids import TraceId
from fleettrio.wire.bodies import TracedBody
from fleettrio.wire.envelope import Kind
from fleettrio.wire.signing import Parsed
from tests.support.core.builders import TRACE, Host, World, pair, summarise


def three_hosts() -> tuple[World, Host, Host, Host]:
    world = World("alpha", "beta", "gamma")
    world.open()
    alpha, beta, gamma = world.hosts
    return world, alpha, beta, gamma


def request_trace(host: Host, trace_id: TraceId = TRACE) -> int:
    call = host.call()
    host.last = host.run(ask.TraceRequested(call, trace_id))
    return call


def collected(host: Host, call: int) -> TraceCollected:
    result = host.results[call]
    assert isinstance(result, TraceCollected)
    return result


def traced(host: Host, to: Host, *, rows: int, trace_id: TraceId = TRACE) -> Parsed:
    """Build a TRACED response signed by `host`."""
    envelope = control(host.gateway.settings.me, Kind.TRACED, to.name, trace_id=trace_id, now=host.clock.now)
    body = TracedBody(rows=tuple({"row": "step", "at": n} for n in range(rows)), cut=False)
    return host.sign(msgspec.structs.replace(envelope, msg_id=host.new_id()), body.to_bytes())


def test_every_host_returns_its_rows_without_bodies() -> None:
    world, alpha, beta, gamma = three_hosts()
    msg_id = alpha.send("worker@beta", body=b"the secret")
    world.settle()
    call = request_trace(gamma)
    world.settle()
    answers = collected(gamma, call).answers
    assert set(answers) == {"alpha", "beta"}
    out, into = answers[alpha.name][0][0], answers[beta.name][0][0]
    assert (out["row"], out["msgId"], out["state"], out["name"]) == ("out", msg_id, "confirmed", "human@alpha")
    assert (into["row"], into["msgId"], into["state"], into["name"]) == ("in", msg_id, "waiting", "worker@beta")
    assert "secret" not in str(answers)
    assert collected(gamma, call).unresponsive == ()


def test_no_other_host_learns_of_a_scheduled_message() -> None:
    world, alpha, beta = pair()
    fields = {"sender": alpha.gid("human"), "to": ("worker@beta",), "body": b"later", "trace_id": TRACE}
    send = ask.SendRequested(call=alpha.call(), msg_ids=(alpha.new_id(),), **fields)
    alpha.run(ask.ScheduleRequested(send.call, send, 60_000))
    call = request_trace(beta)
    world.settle()
    assert len(alpha.outbox) == 1
    assert not collected(beta, call).answers["alpha"][0]


def test_only_the_other_host_of_a_message_gets_its_size_and_details() -> None:
    world, alpha, beta, gamma = three_hosts()
    msg_id = alpha.send("worker@beta", body=b"12345")
    world.settle()
    beta.ready(msg_id, "worker")
    beta.finish_write(msg_id, "worker", "unconfirmed", detail="secret screen")
    beta.journal.append(do.AppendJournal("unconfirmed", msg_id, beta.gid("worker"), TRACE, "alpha", "", "secret step"))
    world.settle()
    calls = request_trace(alpha), request_trace(gamma)
    world.settle()
    rows, _ = collected(alpha, calls[0]).answers["beta"]
    assert [(row.get("size"), row["detail"]) for row in rows] == [(5, "secret screen"), (None, "secret step")]
    rows = [row for each, _ in collected(gamma, calls[1]).answers.values() for row in each]
    assert [row["row"] for row in rows] == ["out", "in", "step"]
    assert not any("size" in row or "secret" in str(row) for row in rows)


def test_trace_includes_refusals() -> None:
    world, alpha, beta, gamma = three_hosts()
    hosts = {**beta.fleet.hosts}
    hosts[alpha.name] = msgspec.structs.replace(hosts[alpha.name], grants=frozenset({"reply"}))
    beta.trust(msgspec.structs.replace(beta.fleet, rev=2, hosts=hosts))
    msg_id = alpha.send("worker@beta")
    world.settle()
    call = request_trace(gamma)
    world.settle()
    steps = [row for row in collected(gamma, call).answers[beta.name][0] if row["row"] == "step"]
    assert [(s["what"], s["reason"], s["msgId"]) for s in steps] == [("refused", "not-authorised", msg_id)]


def test_unresponsive_host_is_listed_after_two_seconds() -> None:
    world, alpha, beta, gamma = three_hosts()
    call = request_trace(gamma)
    for publish in gamma.pop_publishes():
        if publish.envelope.to == alpha.name:
            world.route(gamma, publish)
    for publish in alpha.pop_publishes():
        world.route(alpha, publish)
    assert call not in gamma.results
    gamma.wait(2.1)
    assert (set(collected(gamma, call).answers), collected(gamma, call).unresponsive) == ({alpha.name}, (beta.name,))
    late = traced(beta, gamma, rows=1)
    assert summarise(gamma.receive(late)) == ["ack"]
    assert gamma.resolved[call] == 1


def test_offline_hosts_are_listed_without_being_queried() -> None:
    *_, gamma = three_hosts()
    gamma.wait(60)
    call = request_trace(gamma)
    assert collected(gamma, call).unresponsive == ("alpha", "beta")
    assert not [p for p in gamma.out if p.envelope.kind == "TRACE"]


def test_all_peers_are_listed_as_silent_without_broker() -> None:
    world = World("alpha", "beta")
    alpha = world.hosts[0]
    call = request_trace(alpha)
    assert collected(alpha, call) == TraceCollected({}, (world.hosts[1].name,))


def test_unsolicited_response_is_acknowledged_and_ignored() -> None:
    _, alpha, beta = pair()
    assert summarise(alpha.receive(traced(beta, alpha, rows=3))) == ["ack"]
    call = request_trace(alpha)
    other = TraceId("0" * 32)
    alpha.receive(traced(beta, alpha, rows=3, trace_id=other))
    assert call not in alpha.results


def test_row_limit_is_enforced_by_both_hosts() -> None:
    world, alpha, beta = pair()
    for _ in range(MAX_ROWS + 5):
        beta.send("human@alpha", sender="worker")
    world.settle()
    call = request_trace(alpha)
    world.settle()
    rows, is_cut = collected(alpha, call).answers[beta.name]
    assert (len(rows), is_cut) == (MAX_ROWS, True)
    call = request_trace(alpha)
    alpha.pop_publishes()
    alpha.receive(traced(beta, alpha, rows=5_000))
    assert len(collected(alpha, call).answers[beta.name][0]) == MAX_ROWS


def test_response_is_truncated_to_fit_body_limit() -> None:
    """Rows include text from the recipient's receipts, which can take four bytes per character."""
    world, alpha, beta = pair()
    for _ in range(MAX_ROWS):
        beta.send("human@alpha", sender="worker")
    world.settle()
    text = "\N{CJK UNIFIED IDEOGRAPH-20000}" * 64
    for key, row in beta.outbox.items():
        answered = msgspec.structs.replace(row, re=row.msg_id, answered_by=row.msg_id)
        beta.outbox[key] = msgspec.structs.replace(answered, reason=text, via=text, detail=text * 2)
    call = request_trace(alpha)
    world.settle()
    rows, is_cut = collected(alpha, call).answers[beta.name]
    assert is_cut
    assert MAX_ROWS // 2 <= len(rows) < MAX_ROWS


def test_malformed_response_is_refused() -> None:
    _, alpha, beta = pair()
    envelope = control(beta.gateway.settings.me, Kind.TRACED, alpha.name, trace_id=TRACE, now=beta.clock.now)
    malformed = beta.sign(msgspec.structs.replace(envelope, msg_id=beta.new_id()), b"\xa1\x61x\x01")
    assert "note refused malformed" in summarise(alpha.receive(malformed))


def test_cancelled_call_gets_no_result() -> None:
    world, alpha, _ = pair()
    call = request_trace(alpha)
    alpha.run(ask.CallEnded(call, "s", gone=False))
    world.settle()
    alpha.wait(3)
    assert call not in alpha.results
