"""Signing, reading and validating the fleet file."""

import re
from typing import Any

import cbor2
import msgspec
import nacl.signing
import pytest

from fleettrio.errors import ConfigError
from fleettrio.ids import FleetId, HostId
from fleettrio.wire.fingerprint import words
from fleettrio.wire.fleet import FleetHost
from fleettrio.wire.fleetfile import read_fleet, sign_fleet
from tests.support.envelopes import ALPHA, OWNER_SEED, fleet
from tests.support.vectors.load import VECTORS

OWNER = bytes(nacl.signing.SigningKey(OWNER_SEED).verify_key)


def signed(**changes: Any) -> bytes:
    """Build a correctly signed fleet file with `changes` applied to its body."""
    fields = cbor2.loads(cbor2.loads(sign_fleet(fleet(), OWNER_SEED))["body"]) | changes
    body = cbor2.dumps({name: value for name, value in fields.items() if value is not None}, canonical=True)
    signature = nacl.signing.SigningKey(OWNER_SEED).sign(b"fleettrio/1 fleet\0" + body).signature
    return cbor2.dumps({"body": body, "owner": OWNER, "sig": signature}, canonical=True)


def test_fleet_round_trips_with_the_owner_key() -> None:
    original = fleet()
    read = read_fleet(sign_fleet(original, OWNER_SEED), pinned_owner=None)
    assert read == msgspec.structs.replace(original, owner_key=OWNER, digest=read.digest)
    assert read_fleet(sign_fleet(original, OWNER_SEED), pinned_owner=OWNER).rev == 3


def test_frozen_fleet_file() -> None:
    frozen = VECTORS["fleetFile"]
    read = read_fleet(bytes.fromhex(frozen["file"]), pinned_owner=bytes.fromhex(frozen["ownerKey"]))
    assert (read.fleet_id, read.rev, sorted(read.hosts)) == ("prod", 7, ["alpha", "beta"])
    assert sign_fleet(read, bytes.fromhex(frozen["ownerSeed"])) == bytes.fromhex(frozen["file"])


def test_different_owner_is_refused_with_both_fingerprint_phrases() -> None:
    data = sign_fleet(fleet(), b"\7" * 32)
    with pytest.raises(ConfigError, match=words(read_fleet(data, pinned_owner=None).owner_key)) as caught:
        read_fleet(data, pinned_owner=OWNER)
    assert words(OWNER) in str(caught.value)


def test_one_changed_bit_is_refused() -> None:
    data = bytearray(sign_fleet(fleet(), OWNER_SEED))
    for at in range(0, len(data), 7):
        data[at] ^= 1
        with pytest.raises(ConfigError):
            read_fleet(bytes(data), pinned_owner=OWNER)
        data[at] ^= 1
    assert read_fleet(bytes(data), pinned_owner=OWNER).rev == 3


def test_size_is_checked_before_decoding() -> None:
    with pytest.raises(ConfigError, match=r"1048577 .* 1048576"):
        read_fleet(bytes(1024 * 1024 + 1), pinned_owner=None)


_KEY = {"gen": 1, "key": bytes(32)}


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"v": 2}, "`v`"),
        ({"fleetId": "Prod"}, "'Prod'"),
        ({"fleetId": None}, "`fleetId`"),
        ({"rev": -1}, "`rev`"),
        ({"notAfter": "soon"}, "`notAfter`"),
        ({"hosts": {}}, "`hosts`"),
        ({"hosts": [1]}, "`hosts`"),
        ({"revoked": [{"host": "alpha"}]}, "`gen`"),
        ({"hosts": [{"host": "ALPHA", "keys": [_KEY], "grants": [], "notAfter": 0}]}, "'ALPHA'"),
        ({"hosts": [{"host": "a", "keys": [], "grants": [], "notAfter": 0}]}, "`keys`"),
        ({"hosts": [{"host": "a", "keys": [_KEY, _KEY], "grants": [], "notAfter": 0}]}, "`keys`"),
        ({"hosts": [{"host": "a", "keys": [{"gen": 1, "key": b""}], "grants": [], "notAfter": 0}]}, "`key`"),
        ({"hosts": [{"host": "a", "keys": [_KEY], "grants": ["root"], "notAfter": 0}]}, "`grants`"),
        ({"hosts": [{"host": "a", "keys": [_KEY], "grants": [], "extraGrants": [1], "notAfter": 0}]}, "`extraGrants`"),
        ({"hosts": [{"host": "a", "keys": [_KEY], "grants": [], "notAfter": 0}] * 2}, "`hosts`"),
    ],
)
def test_fields_are_validated_even_with_a_valid_signature(changes: dict[str, Any], text: str) -> None:
    with pytest.raises(ConfigError, match=re.escape(text)):
        read_fleet(signed(**changes), pinned_owner=OWNER)


def test_steering_grants_are_stored_apart_from_those_that_releases_validate() -> None:
    granted = frozenset({"send", "own", "peek"})
    data = sign_fleet(fleet(hosts={ALPHA: FleetHost(ALPHA, fleet().hosts[ALPHA].keys, granted)}), OWNER_SEED)
    (entry,) = cbor2.loads(cbor2.loads(data)["body"])["hosts"]
    assert (entry["grants"], entry["extraGrants"]) == (["send"], ["own", "peek"])
    assert read_fleet(data, pinned_owner=OWNER).grants(ALPHA) == granted


def test_unknown_extra_grant_is_ignored() -> None:
    entry = {"host": "a", "keys": [_KEY], "grants": ["send"], "extraGrants": ["peek", "teleport"], "notAfter": 0}
    assert read_fleet(signed(hosts=[entry]), pinned_owner=OWNER).grants("a") == {"send", "peek"}


def test_invalid_fleet_cannot_be_signed() -> None:
    with pytest.raises(ConfigError, match="'No Name'"):
        sign_fleet(fleet(fleet_id=FleetId("No Name")), OWNER_SEED)


def leads(*pairs: tuple[HostId, str]) -> Any:
    return fleet(hosts={host: FleetHost(host, fleet().hosts[ALPHA].keys, coord_id=lead) for host, lead in pairs})


def test_a_coordinators_fleet_file_pairs_leads_with_hosts() -> None:
    read = read_fleet(sign_fleet(leads((ALPHA, "lead-a")), OWNER_SEED), pinned_owner=None)
    assert read.coord_id("alpha") == "lead-a"
    assert read.host_of_lead("lead-a") == ALPHA
    assert (read.coord_id("delta"), read.host_of_lead("lead-x"), read.host_of_lead("")) == ("", None, None)


def test_coord_id_is_omitted_for_hosts_without_a_lead() -> None:
    assert b"coordId" not in sign_fleet(leads((ALPHA, "")), OWNER_SEED)


@pytest.mark.parametrize("pairs", [((ALPHA, "Lead A"),), ((ALPHA, "lead"), (HostId("beta"), "lead"))])
def test_coord_id_must_be_a_valid_and_unique_name(pairs: tuple[tuple[HostId, str], ...]) -> None:
    with pytest.raises(ConfigError, match="coordId"):
        sign_fleet(leads(*pairs), OWNER_SEED)
