"""Key lookup, grants and expiry of a `Fleet`."""

from typing import Any

import pytest

from fleettrio.ids import HostId, WallMs
from fleettrio.wire.envelope import RECEIPT_KINDS, Kind
from fleettrio.wire.fleet import DEFAULT_GRANTS, FleetHost, HostKey, is_grant, solo_fleet
from tests.support.envelopes import ALPHA, BETA, FLEET_ID, NOW, fleet, signer


def test_key_lookup_returns_the_key_or_a_refusal_reason() -> None:
    trusted = fleet(revoked=frozenset({(BETA, 2), (HostId("gone"), 1)}))
    assert trusted.key("alpha", 1) == signer(ALPHA).public_key
    assert trusted.key("delta", 1) == "unknown-host"
    assert trusted.key("alpha", 3) == "key-generation"
    assert trusted.key("beta", 2) == trusted.key("gone", 1) == "revoked"


def with_grants(*grants: str) -> Any:
    return fleet(hosts={ALPHA: FleetHost(ALPHA, fleet().hosts[ALPHA].keys, frozenset(grants))})


@pytest.mark.parametrize(
    ("grant", "kinds"),
    [
        ("send", "SEND COORD CHUNK"),
        ("reply", "REPLY ANSWER RPC CHUNK"),
        ("ask", "ASK"),
        ("broadcast", "BROADCAST"),
        ("spawn:reviewer", "SPAWN STOP"),
        ("stop", "STOP"),
        ("pause", "PAUSE"),
        ("report", ""),
    ],
)
def test_each_grant_allows_its_kinds_and_no_others(grant: str, kinds: str) -> None:
    free = RECEIPT_KINDS | {
        "PRESENCE",
        "PING",
        "PONG",
        "ROSTER_ASK",
        "ROSTER",
        "TRACE",
        "TRACED",
        "FLEET_FILE",
        "QUERY",
        "RECALL",
        "DIRECTORY",
        "WANT",
        "NO_FILES",
        "STEER",
        "STEERED",
    }
    granted = with_grants(grant)
    assert is_grant(grant)
    assert {kind for kind in Kind if granted.allows("alpha", kind)} == free | set(kinds.split())
    assert not granted.allows("alpha", "FLEET")


def test_unknown_host_may_not_send_any_kind() -> None:
    assert not any(fleet().allows("delta", kind) for kind in Kind)
    assert fleet().grants("delta") == frozenset()


@pytest.mark.parametrize(
    ("of_sender", "of_target", "allowed"),
    [
        ("", "", ""),
        ("peek", "", "peek"),
        ("interrupt approve", "", "interrupt approve"),
        ("", "peek interrupt approve own", ""),
        ("own", "peek interrupt approve", ""),
        ("own", "own", "peek interrupt approve"),
    ],
)
def test_steering_needs_the_grant_or_own_on_both_hosts(of_sender: str, of_target: str, allowed: str) -> None:
    granted = {ALPHA: of_sender, BETA: of_target}
    hosts = {host: FleetHost(host, fleet().hosts[host].keys, frozenset(granted[host].split())) for host in granted}
    trusted, revoked = fleet(hosts=hosts), fleet(hosts=hosts, revoked=frozenset({(ALPHA, 1), (ALPHA, 2)}))
    for grant in ("peek", "interrupt", "approve"):
        assert trusted.may_steer(ALPHA, BETA, grant) == (grant in allowed.split())
        assert trusted.may_steer(ALPHA, ALPHA, grant)
        assert not trusted.may_steer("delta", BETA, grant)
        assert not revoked.may_steer(ALPHA, BETA, grant)


def test_default_grants() -> None:
    assert fleet().grants("alpha") == DEFAULT_GRANTS == {"send", "ask", "reply", "broadcast"}


@pytest.mark.parametrize("grant", ["", "spawn", "spawn:", "spawn:Bad", "root", "stop:x"])
def test_invalid_grants(grant: str) -> None:
    assert not is_grant(grant)


def test_expired_fleet_still_trusts_its_hosts() -> None:
    trusted = fleet(not_after=WallMs(NOW))
    assert [trusted.is_expired(NOW), trusted.is_expired(NOW + 1)] == [False, True]
    assert isinstance(trusted.key("alpha", 1), bytes)
    assert not fleet(not_after=WallMs(0)).is_expired(NOW)


def test_standalone_fleet_trusts_only_its_own_host() -> None:
    key = HostKey(ALPHA, 1, signer().public_key)
    alone = solo_fleet(FLEET_ID, key)
    assert alone.key("alpha", 1) == key.key
    assert alone.allows("alpha", "SEND")
    assert alone.key("beta", 1) == "unknown-host"
    assert not alone.is_expired(NOW)
