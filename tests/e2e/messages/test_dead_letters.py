"""Dead letters: the sender is notified exactly once, whatever the cause, and the operator can retry or drop them."""

import time
from collections.abc import Iterator
from typing import Any

import pytest

from fleettrio._accel import leaf_of
from fleettrio.client.connection import CallFailed
from fleettrio.core.model.topology import CONTROL, DLX, MSG
from fleettrio.schema.dead_letters import DeadLetter, ListLetters
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.raw_client import RawClient, field, properties, table
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.envelope import Kind, decode_envelope
from fleettrio.wire.sealing import Sealer
from tests.support.e2e.broker_admin import ExchangeTap, fetch_and_requeue, message_count, replace_queue
from tests.support.e2e.calls import attach, call, outcome, view
from tests.support.e2e.forger import signer_of, valid_message

TO_DLX: dict[str, str | int] = {"x-dead-letter-exchange": DLX}


@pytest.fixture(scope="module")
def fleet(broker: BrokerNode) -> Iterator[Fleet]:
    """Start three hosts: alpha reports dead letters, beta sends, and gamma has the recipient but is stopped."""
    with Fleet(broker, "alpha", "beta", "gamma") as fleet:
        attach(fleet["gamma"], "worker", takes="pull")
        wait_until("beta sees the worker", lambda: fleet["beta"].agent("worker@gamma"))
        wait_until("the worker's inbox is open", lambda: _has_inbox(fleet["gamma"]))
        fleet["gamma"].stop()
        yield fleet


@pytest.fixture(scope="module")
def receipts(fleet: Fleet) -> ExchangeTap:
    """Record every receipt sent to beta."""
    return ExchangeTap(fleet, CONTROL, "beta")


@pytest.fixture(scope="module")
def inbox(fleet: Fleet) -> tuple[str, str]:
    """Return the name of the worker's broker queue, and the worker's gid."""
    worker = fleet["beta"].agent("worker@gamma")
    assert worker is not None
    return f"agent.{worker.gid}.inbox.v2.gamma", worker.gid


def _has_inbox(host: Host) -> bool:
    agent = host.agent("worker@gamma")
    return agent is not None and agent.inbox == "open"


def _send(fleet: Fleet, body: str) -> str:
    sent = fleet["beta"].cli("send", "worker@gamma", body, "--json").json()["messages"][0]
    # The message may have expired already, and a busy broker may not have confirmed it yet.
    assert sent["state"] in ("waiting", "unknown", "outcome-unknown"), sent
    return str(sent["msg_id"])


def _reported_reasons(fleet: Fleet, receipts: ExchangeTap, msg_id: str) -> list[str]:
    """Return the reason of each dead-letter report for the message, and assert that each produced one receipt."""
    lines = fleet["alpha"].cli("trace", view(fleet["beta"], msg_id).trace_id, "--json", "--local")
    if lines.code:
        return []
    reasons = [x["reason"] for x in lines.json()["journal"] if x["what"] == "dead-letter" and x["msg_id"] == msg_id]
    assert [receipt.host for receipt in receipts.referring_to(msg_id, Kind.FAILED)] == ["alpha"] * len(reasons)
    return reasons


def _dead_letters(fleet: Fleet) -> dict[str, DeadLetter]:
    return {letter.msg_id: letter for letter in call(fleet["alpha"], "dlq_list").letters}


def _dead_letters_of_kind(fleet: Fleet, kind: str) -> list[dict[str, Any]]:
    found = fleet["alpha"].ok("dlq", "list", "--json").json()["letters"]
    return [letter for letter in found if letter["kind"] == kind]


def _wait_for_dead_letter(fleet: Fleet, msg_id: str) -> DeadLetter:
    return wait_until("the dead letter is listed", lambda: _dead_letters(fleet).get(msg_id))


def _listing_containing(host: Host, text: str) -> str:
    listed = host.ok("dlq", "list").text
    return listed if text in listed else ""


def _raw_client(fleet: Fleet) -> RawClient:
    assert fleet.broker is not None
    return RawClient(fleet.broker.port, vhost=fleet.vhost)


def test_expiry_in_queue_is_reported_once(fleet: Fleet, receipts: ExchangeTap, inbox: tuple[str, str]) -> None:
    queue, gid = inbox
    replace_queue(fleet, queue, {**TO_DLX, "x-message-ttl": 200}, (MSG, gid))
    msg_id = _send(fleet, "nobody reads this in time")
    wait_until("beta is notified", lambda: outcome(fleet["beta"], msg_id) == ("unknown", "expired"))
    assert _wait_for_dead_letter(fleet, msg_id).reason == "expired"
    assert _reported_reasons(fleet, receipts, msg_id) == ["expired"]


def test_overflow_is_reported_once_and_can_be_retried(
    fleet: Fleet, receipts: ExchangeTap, inbox: tuple[str, str]
) -> None:
    queue, gid = inbox
    replace_queue(fleet, queue, {**TO_DLX, "x-max-length": 1, "x-overflow": "drop-head"}, (MSG, gid))
    msg_id = _send(fleet, "pushed out")
    _send(fleet, "pushes")
    wait_until("beta is notified", lambda: outcome(fleet["beta"], msg_id) == ("unknown", "overflow"))
    letter = _wait_for_dead_letter(fleet, msg_id)
    assert (letter.reason, letter.queue, letter.kind) == ("maxlen", queue, "SEND")
    assert _reported_reasons(fleet, receipts, msg_id) == ["overflow"]
    shown = fleet["alpha"].ok("dlq", "show", letter.short).text
    assert "pushed out" not in shown
    assert queue in shown
    assert f"fleettrio dlq retry {letter.short}" in " ".join(shown.split())
    replace_queue(fleet, queue, TO_DLX, (MSG, gid))
    assert letter.short in fleet["alpha"].ok("dlq", "retry", letter.short).text
    assert msg_id not in _dead_letters(fleet)
    wait_until("the message is back in its queue", lambda: message_count(fleet, queue) == 1)


def test_encrypted_body_is_withheld_from_a_host_that_is_not_a_recipient(fleet: Fleet, inbox: tuple[str, str]) -> None:
    queue, gid = inbox
    replace_queue(fleet, queue, {**TO_DLX, "x-message-ttl": 200}, (MSG, gid))
    msg_id = _send(fleet, "for gamma alone")
    assert _wait_for_dead_letter(fleet, msg_id).encrypted
    shown = fleet["alpha"].ok("dlq", "show", msg_id, "--json").json()
    assert (shown["withheld"], shown["body"], shown["text"]) == ("undecryptable", "", "")
    assert "gamma" in shown["withheld_text"]
    refused = fleet["alpha"].cli("dlq", "show", msg_id, "--body")
    assert (refused.code, refused.out) == (3, b"")


@pytest.mark.parametrize(("seed", "withheld", "body"), [(b"", "", b"secret"), (bytes(32), "unverified", b"")])
def test_recipient_opens_an_encrypted_body_only_if_it_is_signed(
    fleet: Fleet, seed: bytes, withheld: str, body: bytes
) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    envelope = decode_envelope(header := valid_message(beta, alpha.status().fleet.agents[0].gid).encode()[0])
    readers = (signer_of(alpha).public_key,)
    outer, sealed = Sealer().seal(envelope, header, b"secret", leaf_of(header, b"secret"), readers, 0.0)
    ((sig, _),) = signer_of(beta, seed=seed).sign([(outer, sealed)])
    with _raw_client(fleet) as raw:
        raw.publish(DLX, "", properties(table(field("fleet", outer), field("sig", sig))), sealed)
    _wait_for_dead_letter(fleet, envelope.msg_id)
    shown = call(alpha, "dlq_show", id=envelope.msg_id)
    assert (shown.withheld, shown.body, shown.text) == (withheld, body, body.decode())


def test_delivery_limit_is_reported_once(fleet: Fleet, receipts: ExchangeTap, inbox: tuple[str, str]) -> None:
    queue, gid = inbox
    replace_queue(fleet, queue, {**TO_DLX, "x-queue-type": "quorum", "x-delivery-limit": 1}, (MSG, gid))
    msg_id = _send(fleet, "comes back")
    fetch_and_requeue(fleet, queue, 2)
    wait_until("beta is notified", lambda: outcome(fleet["beta"], msg_id) == ("unknown", "delivery-limit"))
    assert _wait_for_dead_letter(fleet, msg_id).reason == "delivery_limit"
    assert _reported_reasons(fleet, receipts, msg_id) == ["delivery-limit"]


def test_refused_message_is_not_reported_again_as_dead_letter(fleet: Fleet, receipts: ExchangeTap) -> None:
    reader = fleet["alpha"].status().fleet.agents[0]
    past = time.time_ns() // 1_000_000 - 600_000
    late = valid_message(fleet["beta"], reader.gid, ts=past, expiresAt=past + 1_000)
    with _raw_client(fleet) as raw:
        late.send(raw)
    assert _wait_for_dead_letter(fleet, late.fields["msgId"]).reason == "rejected"
    traced = fleet["alpha"].ok("trace", late.fields["traceId"], "--json", "--local").json()
    assert [line["what"] for line in traced["journal"]] == ["refused"]
    # The message predates the store, so its refusal is reported as an outcome that is unknown.
    assert [len(receipts.referring_to(late.fields["msgId"], kind)) for kind in (Kind.OUTCOME, Kind.FAILED)] == [1, 0]


def test_malformed_dead_letter_does_not_block_later_reports(fleet: Fleet, inbox: tuple[str, str]) -> None:
    queue, gid = inbox
    with _raw_client(fleet) as raw:
        raw.publish(DLX, "", properties(table(field("fleet", b"\xff" * 40))), b"\x1b[2Jpoison")
        raw.publish(DLX, "", properties(table()), b"nothing")
    replace_queue(fleet, queue, {**TO_DLX, "x-message-ttl": 200}, (MSG, gid))
    msg_id = _send(fleet, "behind the poison")
    wait_until("beta is notified", lambda: outcome(fleet["beta"], msg_id) == ("unknown", "expired"))
    listed = wait_until("the malformed message is listed", lambda: _listing_containing(fleet["alpha"], "malformed"))
    assert "\x1b" not in listed


@pytest.mark.parametrize("name", ["fleet", "hop"])
def test_dead_letter_with_oversized_headers_does_not_crash_reporter(
    fleet: Fleet, inbox: tuple[str, str], name: str
) -> None:
    """The reporter moves the dead letter without its headers and continues with the next one."""
    queue, gid = inbox
    pid, before = fleet["alpha"].pid, len(_dead_letters_of_kind(fleet, "?"))
    with _raw_client(fleet) as raw:
        assert raw.publish(DLX, "", properties(table(field(name, b"x" * 60_000))), b"poison") == "ack"
    replace_queue(fleet, queue, {**TO_DLX, "x-message-ttl": 200}, (MSG, gid))
    msg_id = _send(fleet, f"behind {name}")
    wait_until("beta is notified", lambda: outcome(fleet["beta"], msg_id) == ("unknown", "expired"))
    _wait_for_dead_letter(fleet, msg_id)
    assert [letter["size"] for letter in _dead_letters_of_kind(fleet, "?")[before:]] == [len("poison")]
    assert (fleet["alpha"].is_up, fleet["alpha"].pid) == (True, pid)


def test_unreachable_sender_does_not_block_reports_to_others(fleet: Fleet, inbox: tuple[str, str]) -> None:
    """gamma is down and its control queue is full, so the broker rejects receipts for it."""
    queue, gid = inbox
    full: dict[str, str | int] = {"x-max-length": 1, "x-overflow": "reject-publish"}
    replace_queue(fleet, "control.gamma", full, (CONTROL, "gamma"))
    replace_queue(fleet, queue, {**TO_DLX, "x-message-ttl": 200}, (MSG, gid))
    from_gamma = valid_message(fleet["gamma"], gid)
    with _raw_client(fleet) as raw:
        while raw.publish(CONTROL, "gamma", properties(table())) == "ack":
            pass
        assert from_gamma.send(raw) == "ack"
    msg_id = _send(fleet, "behind an undeliverable report")
    wait_until("beta is notified", lambda: outcome(fleet["beta"], msg_id) == ("unknown", "expired"))
    assert _wait_for_dead_letter(fleet, from_gamma.fields["msgId"]).reason == "expired"


def test_reporter_crash_between_report_and_move_does_not_duplicate_report(
    fleet: Fleet, receipts: ExchangeTap, inbox: tuple[str, str]
) -> None:
    queue, gid = inbox
    replace_queue(fleet, queue, {**TO_DLX, "x-message-ttl": 200}, (MSG, gid))
    alpha = fleet["alpha"]
    alpha.stop()
    alpha.up(env={"FLEETTRIO_FAILPOINT": "D1-reported"})
    msg_id = _send(fleet, "reported once")
    assert alpha.wait_end() == 137
    wait_until("beta is notified", lambda: outcome(fleet["beta"], msg_id) == ("unknown", "expired"))
    alpha.up()
    _wait_for_dead_letter(fleet, msg_id)
    assert _reported_reasons(fleet, receipts, msg_id) == ["expired"]
    assert message_count(fleet, "fleet.dlq") == 0


def test_a_message_above_the_reporters_own_limit_is_reported(fleet: Fleet, inbox: tuple[str, str]) -> None:
    queue, gid = inbox
    replace_queue(fleet, queue, {**TO_DLX, "x-message-ttl": 200}, (MSG, gid))
    alpha = fleet["alpha"]
    alpha.stop()
    alpha.up(env={"FLEETTRIO_LIMITS_BODY_BYTES": "1024"})
    try:
        msg_id = _send(fleet, "x" * 20_000)
        wait_until("beta is notified", lambda: outcome(fleet["beta"], msg_id) == ("unknown", "expired"))
        assert _wait_for_dead_letter(fleet, msg_id).reason == "expired"
    finally:
        alpha.stop()
        alpha.up()


def test_operator_can_drop_dead_letters_and_agent_may_not_list_them(fleet: Fleet, inbox: tuple[str, str]) -> None:
    queue, gid = inbox
    replace_queue(fleet, queue, {**TO_DLX, "x-message-ttl": 200}, (MSG, gid))
    first, _ = (_wait_for_dead_letter(fleet, _send(fleet, body)) for body in ("dropped by id", "dropped with all"))
    alpha = fleet["alpha"]
    token = attach(alpha, "nosy")
    with alpha.client(token) as client, pytest.raises(CallFailed) as refused:
        client.call("dlq_list", ListLetters(50, False))
    assert refused.value.reason == "not-a-person"
    alpha.ok("dlq", "drop", first.short)
    assert first.msg_id not in _dead_letters(fleet)
    alpha.ok("dlq", "drop", "--all", "--yes")
    assert _dead_letters(fleet) == {}
    assert len(alpha.ok("dlq", "list").text.splitlines()) == 1, "an empty list prints one line instead of a table"


def test_login_without_permission_gets_command_that_grants_it(fleet: Fleet) -> None:
    refused = fleet["beta"].cli("dlq", "list")
    assert refused.code == 3
    assert refused.text == ""
    assert "broker permissions beta --reporter" in refused.err
