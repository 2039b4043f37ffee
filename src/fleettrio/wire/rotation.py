"""The rotation request, with which a host asks a fleet's owner to add its next key or to revoke its older ones.

A request names no fleet, because a host uses the same key in its own fleet and in a coordinator's. It is public, and
applying it twice changes nothing. An invalid request raises `ConfigError`.
"""

import re

import msgspec
from nacl.bindings import crypto_sign, crypto_sign_seed_keypair

from fleettrio._accel import verify_many
from fleettrio.errors import ConfigError
from fleettrio.ids import HostId
from fleettrio.wire.base32 import from_base32, to_base32
from fleettrio.wire.fields import fail, load, number, octets, text
from fleettrio.wire.fleet import SERIES_SIZE, Fleet, HostKey
from fleettrio.wire.plain import dump_plain

__all__ = (
    "MAX_GENERATION",
    "ROTATE_KEY",
    "RotationRequest",
    "apply_request",
    "from_line",
    "read_request",
    "sign_request",
    "to_line",
)

ROTATE_KEY = "fleet.rotate"
"""The routing key of rotation requests on the control exchange."""
MAX_GENERATION = 256
"""The length of a series. It keeps one host from filling the fleet file, which lists every generation."""

_WHAT = "rotation request"
_MAX_REQUEST = 1024
_LINE_PREFIX = "ft-rotate-1:"
_CONTEXT = b"fleettrio/1 rotate\0"
_HINT = "copy the whole line that `fleettrio host rotate --status` prints on that host"


class RotationRequest(msgspec.Struct, frozen=True):
    """A request that is signed by `key`."""

    key: HostKey
    retire: int
    """Revoke this generation and all before it. 0 asks to add `key` instead."""
    endorsement: bytes
    """The signature of the previous generation, which is required to add `key`."""


def sign_request(host: HostId, gen: int, seed: bytes, *, previous_seed: bytes = b"", retire: int = 0) -> bytes:
    """Encode a request from the key of `seed`. Pass `previous_seed` to add that key, or else `retire`."""
    key = HostKey(host, gen, crypto_sign_seed_keypair(seed)[0])
    signed = _signed_bytes(key, retire)
    signatures = {"sig": _sign(signed, seed), "prevSig": _sign(signed, previous_seed) if previous_seed else b""}
    return dump_plain({"host": host, "gen": gen, "key": key.key, "retire": retire, **signatures})


def read_request(data: bytes) -> RotationRequest:
    """Decode a request and verify that its sender has the key that it names."""
    try:
        fields = load(data, _WHAT, _MAX_REQUEST)
    except ConfigError:
        fail(f"{_WHAT}: damaged or incomplete", _HINT)
    host, gen = HostId(text(fields, "host", _WHAT)), number(fields, "gen", _WHAT, least=2)
    key, retire = HostKey(host, gen, octets(fields, "key", _WHAT, 32)), number(fields, "retire", _WHAT)
    if verify_many([(key.key, octets(fields, "sig", _WHAT, 64), _signed_bytes(key, retire))]) != [True]:
        fail(f"{_WHAT}: the signature is invalid", _HINT)
    if retire >= gen:
        fail(f"{_WHAT}: a key can revoke only older generations")
    return RotationRequest(key, retire, b"" if retire else octets(fields, "prevSig", _WHAT, 64))


def apply_request(fleet: Fleet, request: RotationRequest) -> Fleet:
    """Return `fleet` with the requested change, or `fleet` itself if it already has it.

    Only a host's newest key can add a key, and no key can revoke a newer one, so a leaked key cannot undo a rotation.
    """
    key = request.key
    entry = fleet.hosts.get(key.host)
    if entry is None:
        fail(f"host {key.host!a} is not in fleet {fleet.fleet_id}", "fleettrio host list")
    newest = max(entry.keys, key=lambda known: known.gen)
    signer = key.gen if key in entry.keys else newest.gen
    if (key.host, signer) in fleet.revoked:
        fail(f"key generation {signer} of host {key.host!r} is revoked in fleet {fleet.fleet_id}")
    if key in entry.keys:
        retired = {(key.host, known.gen) for known in entry.keys if known.gen <= request.retire}
        return fleet if retired <= fleet.revoked else msgspec.structs.replace(fleet, revoked=fleet.revoked | retired)
    is_next = key.gen == newest.gen + 1 and not request.retire
    if not is_next or verify_many([(newest.key, request.endorsement, _signed_bytes(key, 0))]) != [True]:
        fail(
            f"generation {key.gen} does not follow the newest key of host {key.host!r} in fleet {fleet.fleet_id} "
            f"(generation {newest.gen})",
            f"if that host lacks its newest key, run `fleettrio invite {key.host} --replace` on the owner's host",
        )
    if key.gen % SERIES_SIZE > MAX_GENERATION:
        fail(
            f"host {key.host!r} has used all {MAX_GENERATION} key generations",
            f"run `fleettrio invite {key.host} --replace` on the owner's host",
        )
    changed = msgspec.structs.replace(entry, keys=(*entry.keys, key))
    return msgspec.structs.replace(fleet, hosts={**fleet.hosts, key.host: changed})


def to_line(request: bytes) -> str:
    """Format an encoded request as one line of text."""
    return _LINE_PREFIX + to_base32(request)


def from_line(line: str) -> bytes:
    """Return the encoded request in a line, which may be wrapped or quoted."""
    _, prefix, rest = re.sub(r"[\s>]", "", line).partition(_LINE_PREFIX)
    if not prefix:
        fail(f"{_WHAT}: must begin with {_LINE_PREFIX}", _HINT)
    encoded = re.sub("[^a-z2-7]", "", rest.lower())
    try:
        return from_base32(encoded)
    except ValueError:
        fail(f"{_WHAT}: damaged or incomplete", _HINT)


def _signed_bytes(key: HostKey, retire: int) -> bytes:
    return _CONTEXT + dump_plain({"host": key.host, "gen": key.gen, "key": key.key, "retire": retire})


def _sign(data: bytes, seed: bytes) -> bytes:
    return crypto_sign(data, crypto_sign_seed_keypair(seed)[1])[:64]
