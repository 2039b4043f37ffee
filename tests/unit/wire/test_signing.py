"""Signing, and the verifier's checks and their order."""

import re
from collections.abc import Sequence
from typing import Any

import msgspec
import pytest

from fleettrio import _accel
from fleettrio.errors import ProtocolMisuse
from fleettrio.ids import FleetId, HostId, WallMs
from fleettrio.wire import signing
from fleettrio.wire.envelope import Envelope, Kind, encode_envelope
from fleettrio.wire.fleet import Fleet, FleetHost, HostKey
from fleettrio.wire.fleetfile import read_fleet
from fleettrio.wire.headers import RawHeaders
from fleettrio.wire.signing import (
    REFUSAL_REASONS,
    SKEW_MS,
    Duplicate,
    Judgement,
    Parsed,
    Refusal,
    Signer,
    VerifiedEnvelope,
    Verifier,
    parse_delivery,
)
from tests.support.envelopes import (
    ALPHA,
    BETA,
    FLEET_ID,
    LEAD,
    NOW,
    WORKER,
    Queue,
    delivered,
    envelope,
    fleet,
    presence,
    reply_id,
    signer,
)
from tests.support.vectors.load import VECTORS, named


def verify(
    item: Parsed, *, queue: str = WORKER, known: bytes | None = None, now: int = NOW, by: Fleet | None = None
) -> Judgement:
    [result] = Verifier(by or fleet()).judge([item], [Queue(queue)], [known], now)
    return result


def refused(result: Judgement | Parsed) -> Refusal:
    assert isinstance(result, Refusal), result
    return result


# --- the frozen deliveries ----------------------------------------------------------------------


@pytest.mark.parametrize("case", named("deliveries"))
def test_frozen_delivery(case: dict[str, Any]) -> None:
    trusted = read_fleet(bytes.fromhex(VECTORS["fleetFile"]["file"]), pinned_owner=None)
    headers = RawHeaders(
        fleet=bytes.fromhex(case["header"]),
        sig=None if case["sig"] is None else bytes.fromhex(case["sig"]),
        fleet_id=case["fleetIdHint"],
        has_cc=case["cc"],
    )
    outcome: Judgement | Parsed = parse_delivery(headers, bytes.fromhex(case["body"]), body_limit=1000)
    if isinstance(outcome, Parsed):
        known = None if case["known"] is None else bytes.fromhex(case["known"])
        outcome = verify(outcome, queue=case["queue"], known=known, now=case["now"], by=trusted)
    match outcome:
        case Refusal(reason=reason):
            assert reason == case["result"]
        case Duplicate():
            assert case["result"] == "duplicate"
        case _:
            assert isinstance(outcome, VerifiedEnvelope)
            assert case["result"] == ""


def test_frozen_deliveries_cover_every_refusal_reason() -> None:
    assert set(REFUSAL_REASONS) <= {case["result"] for case in VECTORS["deliveries"]}


# --- reading ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("changes", "detail"),
    [
        ({"problem": "a length runs past the end"}, "header table: a length runs past the end"),
        ({"fleet": None}, "`fleet`"),
        ({"sig": None}, "`sig`"),
        ({"fleet": b"\xa0\0"}, "^header: .*byte 1"),
        ({"proof": b"\0\0\0\1"}, "^proof: .* 1, .* 256"),
    ],
)
def test_malformed(changes: dict[str, Any], detail: str) -> None:
    good = RawHeaders(fleet=encode_envelope(envelope()), sig=bytes(64))
    refusal = refused(parse_delivery(msgspec.structs.replace(good, **changes), b"body", body_limit=4))
    assert refusal.reason == "malformed"
    assert re.search(detail, refusal.detail)
    assert (refusal.envelope, refusal.signature_good) == (None, False)


def test_malformed_refusal_includes_the_claimed_host_and_trace_id() -> None:
    headers = RawHeaders(fleet=encode_envelope(envelope()), sig=None)
    refusal = refused(parse_delivery(headers, b"", body_limit=4))
    assert (refusal.host, refusal.trace_id) == ("alpha", "0af7651916cd43dd8448eb211c80319c")
    assert refusal.leaf is not None


def test_an_oversize_body_is_malformed_before_it_is_hashed() -> None:
    headers = RawHeaders(fleet=encode_envelope(envelope()), sig=bytes(64))
    refusal = refused(parse_delivery(headers, b"12345", body_limit=4))
    assert (refusal.reason, refusal.leaf) == ("malformed", None)
    assert re.findall(r"\d+", refusal.detail) == ["5", "4"]


# --- the order of checks ------------------------------------------------------------------------

_FAULTS: Sequence[tuple[str, dict[str, Any]]] = [
    ("wrong-fleet", {"hint": "dev", "by": signer(fleet_id=FleetId("dev"))}),
    ("unknown-host", {"host": HostId("delta")}),
    ("revoked", {"host": BETA, "key_gen": 2}),
    ("key-generation", {"key_gen": 9}),
    ("signature", {"by": signer(BETA)}),
    ("wrong-host", {"sender": WORKER}),
    ("wrong-recipient", {"to": LEAD}),
    ("unknown-kind", {"kind": "FLEET"}),
    ("not-authorised", {"grants": frozenset()}),
    ("conflict", {"known": b"x" * 32}),
    ("expired", {"now": NOW + 10_000 + SKEW_MS + 1}),
]


@pytest.mark.parametrize("first", range(len(_FAULTS)), ids=[reason for reason, _ in _FAULTS])
def test_the_first_fault_in_order_gives_the_reason(first: int) -> None:
    """Combine this fault with every compatible later one, and check that this one gives the reason."""
    reason, _ = _FAULTS[first]
    faults: dict[str, Any] = {}
    for _, fault in _FAULTS[first:]:
        faults = fault | faults
    changes = {name: faults[name] for name in ("host", "key_gen", "sender", "to", "kind") if name in faults}
    item = delivered(envelope(**changes), by=faults.get("by"), hint=faults.get("hint", "prod"))
    hosts = (
        {name: msgspec.structs.replace(host, grants=faults["grants"]) for name, host in fleet().hosts.items()}
        if ("grants" in faults)
        else fleet().hosts
    )
    trusted = fleet(hosts=hosts)
    refusal = refused(verify(item, known=faults.get("known"), now=faults.get("now", NOW), by=trusted))
    assert refusal.reason == reason
    assert refusal.signature_good == (REFUSAL_REASONS.index(reason) > REFUSAL_REASONS.index("signature"))
    assert refusal.envelope == item.envelope
    assert (refusal.leaf, refusal.host) == (item.leaf, item.envelope.host)


def test_known_message_is_a_duplicate_regardless_of_signature_and_trust() -> None:
    item = delivered(envelope(), by=signer(BETA))
    empty_fleet = fleet(hosts={}, revoked=frozenset({(ALPHA, 1)}))
    assert verify(item, known=item.leaf, by=empty_fleet, now=NOW + 10**9) == Duplicate(item.envelope, item.leaf)


def test_wrong_fleet_refusal_names_both_fleets() -> None:
    refusal = refused(verify(delivered(envelope(), by=signer(fleet_id=FleetId("dev")), hint="dev")))
    assert refusal.reason == "wrong-fleet"
    assert re.search(r"\bdev\b.*\bprod\b", refusal.detail)
    # The hint is untrusted, so it is quoted only if it is a valid fleet name.
    refusal = refused(verify(delivered(envelope(), by=signer(BETA), hint="\x1b[2J")))
    assert refusal.reason == "wrong-fleet"
    assert "prod" in refusal.detail
    assert "\x1b" not in refusal.detail
    assert "[2J" not in refusal.detail


def test_wrong_fleet_hint_does_not_override_a_valid_signature() -> None:
    assert isinstance(verify(delivered(envelope(), hint="dev")), VerifiedEnvelope)


@pytest.mark.parametrize("length", [0, 63, 65])
def test_a_signature_of_a_wrong_length_is_an_ordinary_refusal(length: int) -> None:
    good = delivered(envelope())
    refusal = refused(verify(msgspec.structs.replace(good, sig=bytes(length))))
    assert refusal.reason == "signature"
    assert re.search(rf"\b{length} .* 64.* alpha.* 1", refusal.detail)


def test_host_may_publish_only_to_its_own_roster_keys() -> None:
    good, bad = delivered(presence("roster.alpha._gateway")), delivered(presence("roster.beta._gateway"))
    assert isinstance(verify(good, queue=good.envelope.to), VerifiedEnvelope)
    assert refused(verify(bad, queue=bad.envelope.to)).reason == "wrong-host"


def test_cc_is_refused() -> None:
    refusal = refused(verify(delivered(envelope(), cc=True)))
    assert (refusal.reason, refusal.signature_good) == ("wrong-recipient", True)
    assert "CC" in refusal.detail


@pytest.mark.parametrize(
    ("now", "reason"),
    [
        (NOW - SKEW_MS, ""),
        (NOW - SKEW_MS - 1, "future"),
        (NOW + 10_000 + SKEW_MS, ""),
        (NOW + 10_000 + SKEW_MS + 1, "expired"),
    ],
)
def test_clock_skew_is_tolerated_up_to_the_limit(now: int, reason: str) -> None:
    result = verify(delivered(envelope()), now=now)
    assert (result.reason if isinstance(result, Refusal) else "") == reason


def test_receipt_with_a_future_timestamp_is_accepted() -> None:
    receipt = delivered(envelope(kind=Kind.INJECTED, to="beta", re=reply_id(), depth=None))
    assert isinstance(verify(receipt, queue="beta", now=NOW - 14 * 86_400_000), VerifiedEnvelope)


# --- batches and trust --------------------------------------------------------------------------


def batch(count: int, by: Signer) -> list[Parsed]:
    sent = [(encode_envelope(envelope()), f"body {number}".encode()) for number in range(count)]
    read = [
        parse_delivery(RawHeaders(fleet=header, sig=sig, proof=proof or None), body, body_limit=100)
        for (header, body), (sig, proof) in zip(sent, by.sign(sent), strict=True)
    ]
    return [item for item in read if isinstance(item, Parsed)]


def count_signatures(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return a list that records how many signatures each call to `verify_many` checks."""
    calls: list[int] = []

    def counting(items: Sequence[tuple[bytes, bytes, bytes]]) -> list[bool]:
        if items:
            calls.append(len(items))
        return _accel.verify_many(items)

    monkeypatch.setattr(signing, "verify_many", counting)
    return calls


@pytest.mark.parametrize("count", [1, 2, 3, 255, 256])
def test_batch_needs_one_signature_check_and_each_message_verifies_alone(
    count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = count_signatures(monkeypatch)
    items = batch(count, signer())
    assert len(items) == count
    outcome = Verifier(fleet()).judge(items, [Queue()] * count, [None] * count, NOW)
    assert all(isinstance(one, VerifiedEnvelope) for one in outcome)
    assert calls == [1]
    assert isinstance(verify(items[-1]), VerifiedEnvelope)


def test_a_batch_is_at_most_256_messages() -> None:
    with pytest.raises(ValueError, match=r"256 .* 257"):
        batch(257, signer())


def test_corrupted_message_does_not_affect_its_batch() -> None:
    items = batch(4, signer())
    corrupted = msgspec.structs.replace(items[1], sig=bytes(64))
    outcome = Verifier(fleet()).judge([items[0], corrupted, *items[2:]], [Queue()] * 4, [None] * 4, NOW)
    assert [type(one) for one in outcome] == [VerifiedEnvelope, Refusal, VerifiedEnvelope, VerifiedEnvelope]


def test_only_valid_signatures_are_cached(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = count_signatures(monkeypatch)
    good, bad = delivered(envelope()), delivered(envelope(), by=signer(BETA))
    verifier = Verifier(fleet())
    for _ in range(2):
        verifier.judge([good, bad], [Queue()] * 2, [None] * 2, NOW)
    assert calls == [2, 1]


def test_revocation_applies_to_the_next_message(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = count_signatures(monkeypatch)
    item, verifier = delivered(envelope()), Verifier(fleet())
    assert isinstance(verifier.judge([item], [Queue()], [None], NOW)[0], VerifiedEnvelope)
    verifier.set_fleet(fleet(revoked=frozenset({(ALPHA, 1)})))
    assert refused(verifier.judge([item], [Queue()], [None], NOW)[0]).reason == "revoked"
    verifier.set_fleet(fleet())
    assert isinstance(verifier.judge([item], [Queue()], [None], NOW)[0], VerifiedEnvelope)
    assert calls == [1, 1]


def test_cached_signature_is_discarded_when_the_key_changes() -> None:
    item, verifier = delivered(envelope()), Verifier(fleet())
    verifier.judge([item], [Queue()], [None], NOW)
    other = FleetHost(ALPHA, (HostKey(ALPHA, 1, signer(BETA).public_key),))
    verifier.set_fleet(fleet(hosts={ALPHA: other}))
    assert refused(verifier.judge([item], [Queue()], [None], NOW)[0]).reason == "signature"


def test_both_generations_of_a_rotation_are_valid() -> None:
    second = delivered(envelope(key_gen=2), by=signer(ALPHA, 2))
    assert isinstance(verify(second), VerifiedEnvelope)


# --- creating a VerifiedEnvelope ----------------------------------------------------------------


def test_verified_envelope_cannot_be_constructed_or_modified_directly() -> None:
    item = delivered(envelope())
    parts = (item.envelope, item.header, item.body, item.sig, item.proof, item.leaf)
    with pytest.raises(ProtocolMisuse):
        VerifiedEnvelope(*parts, seal=None)
    with pytest.raises(TypeError):
        VerifiedEnvelope(*parts)  # type: ignore[call-arg]
    good = verify(item)
    assert isinstance(good, VerifiedEnvelope)
    with pytest.raises(ProtocolMisuse):
        msgspec.structs.replace(good, body=b"other")


def test_local_message_has_the_same_leaf_and_no_signature() -> None:
    sent: Envelope = envelope()
    item = delivered(sent)
    local = VerifiedEnvelope.of_neighbour(sent, item.header, item.body)
    assert (local.leaf, local.sig, local.proof) == (item.leaf, b"", b"")


def test_signatures_match_the_frozen_vectors() -> None:
    case = VECTORS["batches"][2]
    by = Signer(FLEET_ID, ALPHA, 1, bytes.fromhex(case["seed"]))
    messages = [(bytes.fromhex(one["header"]), bytes.fromhex(one["body"])) for one in case["messages"]]
    assert by.sign(messages) == [(bytes.fromhex(case["sig"]), bytes.fromhex(one["proof"])) for one in case["messages"]]
    assert by.public_key == bytes.fromhex(case["publicKey"])
    assert WallMs(NOW) == NOW
