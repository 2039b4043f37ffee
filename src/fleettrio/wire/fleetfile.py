"""The fleet file: a `fleettrio.wire.fleet.Fleet`, serialised and signed by the fleet's owner.

The file can be distributed over untrusted channels. Every field is validated before use, and an invalid file raises
`ConfigError`.

A file normally holds one revision. A host that knows of conflicting revisions keeps them all in its file, and applies
their merge (`wire.fleetmerge`), until the owner signs one that supersedes them. Releases before 0.3.0 read only the
highest.

Those releases also reject an unknown name in a host's `grants`, so later grants are listed in `extraGrants`. An unknown
name there is ignored.
"""

import hashlib
from collections.abc import Mapping
from typing import Any

import msgspec
from nacl.bindings import crypto_sign, crypto_sign_seed_keypair

from fleettrio._accel import verify_many
from fleettrio.ids import FleetId, HostId, WallMs
from fleettrio.wire.fields import fail, load, maps, number, octets, text
from fleettrio.wire.fingerprint import words
from fleettrio.wire.fleet import Fleet, FleetHost, HostKey, extra_grants, is_grant
from fleettrio.wire.fleetmerge import merge, newest_first, supersedes
from fleettrio.wire.gids import is_fleet_id, is_name
from fleettrio.wire.plain import dump_plain

__all__ = ("combine_files", "read_fleet", "sign_fleet")

_MAX_FILE = 1024 * 1024
_MAX_CONFLICTS = 64
_FLEET_CONTEXT = b"fleettrio/1 fleet\0"


def sign_fleet(fleet: Fleet, owner_seed: bytes) -> bytes:
    """Serialise `fleet` and sign it with the owner's 32-byte seed.

    Raises `ConfigError` if `read_fleet` would reject the result.
    """
    body = dump_plain(
        {
            "v": 1,
            "fleetId": fleet.fleet_id,
            "rev": fleet.rev,
            "notAfter": fleet.not_after,
            "hosts": [_host_map(fleet.hosts[host]) for host in sorted(fleet.hosts)],
            "revoked": [{"host": host, "gen": gen} for host, gen in sorted(fleet.revoked)],
        }
    )
    owner, secret = crypto_sign_seed_keypair(owner_seed)
    signature = crypto_sign(_FLEET_CONTEXT + body, secret)[:64]
    data = dump_plain({"body": body, "owner": owner, "sig": signature})
    read_fleet(data, pinned_owner=owner)
    return data


def read_fleet(data: bytes, *, pinned_owner: bytes | None) -> Fleet:
    """Verify and decode a fleet file. Raises `ConfigError`.

    `pinned_owner` is the key that must have signed it, or None on the first import. The result may be older than the
    revision in use; `combine_files` updates a file.
    """
    fleets = [fleet for fleet, _ in _read_revisions([data], pinned_owner)]
    if len(fleets) == 1:
        return fleets[0]
    digest = _digest(b"".join(fleet.digest for fleet in fleets))
    return msgspec.structs.replace(merge(fleets), digest=digest, conflicts=tuple(fleet.rev for fleet in fleets))


def combine_files(current: bytes, other: bytes, *, pinned_owner: bytes) -> bytes:
    """Return the file with every revision of two files that no other supersedes. Raises `ConfigError`."""
    newest, *rest = (signed for _, signed in _read_revisions([current, other], pinned_owner))
    data = dump_plain({**newest, "conflicts": rest} if rest else newest)
    read_fleet(data, pinned_owner=pinned_owner)
    return data


def _read_revisions(files: list[bytes], owner: bytes | None) -> list[tuple[Fleet, Mapping[str, Any]]]:
    """Return the revisions in `files` that no other supersedes, newest first, each with its signed form."""
    found: dict[bytes, tuple[Fleet, Mapping[str, Any]]] = {}
    for data in files:
        outer = load(data, "fleet file", _MAX_FILE)
        others = maps(outer, "conflicts", "fleet file") if "conflicts" in outer else []
        if len(others) > _MAX_CONFLICTS:
            fail(f"fleet file: more than {_MAX_CONFLICTS} conflicting revisions", "import the owner's fleet file")
        for signed in (outer, *others):
            fleet = _read_signed(signed, owner)
            owner = fleet.owner_key
            found[fleet.digest] = fleet, {name: signed[name] for name in ("body", "owner", "sig")}
    fleets = newest_first(fleet for fleet, _ in found.values())
    if len(names := {fleet.fleet_id for fleet in fleets}) > 1:
        fail(f"fleet file: revisions of different fleets cannot be combined ({', '.join(sorted(names))})")
    kept: list[Fleet] = []
    for fleet in fleets:
        if not any(supersedes(newer, fleet) for newer in kept):
            kept.append(fleet)
    return [found[fleet.digest] for fleet in kept]


def _digest(data: bytes) -> bytes:
    return hashlib.blake2b(data, digest_size=16).digest()


def _read_signed(outer: Mapping[str, Any], pinned_owner: bytes | None) -> Fleet:
    body, owner, signature = (octets(outer, name, "fleet file") for name in ("body", "owner", "sig"))
    if pinned_owner is not None and owner != pinned_owner:
        fail(
            f"fleet file: signed by another owner ({words(owner)}), not by the one pinned here ({words(pinned_owner)})",
            "ask the fleet's owner to run `fleettrio host export` and send you the file",
        )
    if verify_many([(owner, signature, _FLEET_CONTEXT + body)]) != [True]:
        fail("fleet file: the owner's signature is invalid", "the file was damaged or altered; export it again")
    fields = load(body, "fleet file", _MAX_FILE)
    if number(fields, "v", "fleet file") != 1:
        fail("fleet file: written in a newer format version (`v`)", "upgrade fleettrio on this host")
    fleet_id = text(fields, "fleetId", "fleet file")
    if not is_fleet_id(fleet_id):
        fail(f"fleet file: {fleet_id!a} is not a valid fleet name")
    hosts = [_read_host(entry) for entry in maps(fields, "hosts", "fleet file")]
    by_name = {host.host: host for host in hosts}
    if len(by_name) != len(hosts):
        fail("fleet file: a host appears twice in `hosts`")
    leads = [host.coord_id for host in hosts if host.coord_id]
    if len(set(leads)) != len(leads):
        fail("fleet file: two hosts have the same coordId")
    revoked = frozenset(
        (HostId(text(entry, "host", "fleet file")), number(entry, "gen", "fleet file"))
        for entry in maps(fields, "revoked", "fleet file")
    )
    rev, not_after = number(fields, "rev", "fleet file"), WallMs(number(fields, "notAfter", "fleet file"))
    return Fleet(FleetId(fleet_id), rev, not_after, by_name, revoked, owner, _digest(body))


def _host_map(host: FleetHost) -> dict[str, Any]:
    lead = {"coordId": host.coord_id} if host.coord_id else {}
    extra = sorted(extra_grants(host.grants))
    return {
        **lead,
        **({"extraGrants": extra} if extra else {}),
        "host": host.host,
        "keys": [{"gen": key.gen, "key": key.key} for key in host.keys],
        "grants": sorted(host.grants.difference(extra)),
        "notAfter": host.not_after,
    }


def _read_host(entry: Mapping[str, Any]) -> FleetHost:
    name = text(entry, "host", "fleet file")
    what = f"fleet file: host {name!a}"
    if not is_name(name):
        fail(f"{what}: not a valid host id")
    keys = tuple(
        HostKey(HostId(name), number(key, "gen", what, least=1), octets(key, "key", what, 32))
        for key in maps(entry, "keys", what)
    )
    if not keys or len({key.gen for key in keys}) != len(keys):
        fail(f"{what}: `keys` must be non-empty, with one key per generation")
    grants = entry.get("grants")
    if not isinstance(grants, list) or not all(isinstance(grant, str) and is_grant(grant) for grant in grants):
        fail(f"{what}: `grants` must be a list of grants")
    extra = entry.get("extraGrants", [])
    if not isinstance(extra, list) or not all(isinstance(grant, str) for grant in extra):
        fail(f"{what}: `extraGrants` must be a list of names")
    coord_id = text(entry, "coordId", what) if "coordId" in entry else ""
    if coord_id and not is_name(coord_id):
        fail(f"{what}: {coord_id!a} is not a valid coordId")
    granted = frozenset(grants) | extra_grants(extra)
    return FleetHost(HostId(name), keys, granted, WallMs(number(entry, "notAfter", what)), coord_id)
