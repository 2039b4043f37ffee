"""The steps of a key rotation, on the rotating host and on the owner's host.

    created ──the owner adds it──► listed ──every host has that revision──► signing ──14 days──► old key revoked

`keys/host.json` always holds the key that signs new messages, and `keys/rotation.json` holds the others. Each step
writes the files in an order from which the rotation can continue after a crash.
"""

import itertools
import secrets

import msgspec

from fleettrio.config.paths import Paths
from fleettrio.identity.keys import HostKeyFile, OldKey, Rotation, public_key, write_host_key, write_rotation
from fleettrio.identity.owner import revising
from fleettrio.ids import HostId, WallMs
from fleettrio.wire.fleet import Fleet, HostKey
from fleettrio.wire.kinds import Kind, longest_lifetime_ms
from fleettrio.wire.rotation import RotationRequest, apply_request, sign_request
from fleettrio.wire.signing import SKEW_MS

OVERLAP_MS = max(map(longest_lifetime_ms, Kind)) + SKEW_MS
"""The old key's validity after the switch. By then every message that it signed has expired."""


def next_key(key: HostKeyFile) -> HostKeyFile:
    """Create the generation after `key`."""
    return msgspec.structs.replace(key, gen=key.gen + 1, seed=secrets.token_bytes(32).hex())


def is_replaced(key: HostKeyFile, rotation: Rotation, fleet: Fleet) -> bool:
    """Return whether this host lacks its newest key in `fleet`, as after a restore from before a rotation."""
    if not fleet.trusts(key.host):
        return False
    newest = max(fleet.hosts[HostId(key.host)].keys, key=lambda listed: listed.gen)
    return newest.gen >= key.gen and newest not in map(public_key, filter(None, (key, rotation.next)))


def reissue_key(paths: Paths, key: HostKeyFile, rotation: Rotation, now: WallMs) -> None:
    """Start a forced rotation of the owner's host, whose key `is_replaced`, and revoke the keys that it has lost.

    The owner key takes the place of the lost key's endorsement. May raise `ConfigError`.
    """
    with revising(paths, now) as (fleet, sign):
        entry = fleet.hosts[HostId(key.host)]
        fresh = next_key(msgspec.structs.replace(key, gen=max(listed.gen for listed in entry.keys)))
        old = rotation.old if public_key(key) in entry.keys else ()
        write_rotation(paths, Rotation(next=fresh, old=old, force=True, retire=rotation.retire))
        sign(_with_key(fleet, public_key(fresh), held={public_key(each) for each in (key, *(one.key for one in old))}))


def unlisted_key(key: HostKeyFile, rotation: Rotation, fleet: Fleet) -> HostKey | None:
    """Return this host's oldest key, if `fleet` lists only those that it has retired, as a restored file can."""
    oldest = public_key(rotation.old[0].key if rotation.old else key)
    is_unlisted = fleet.trusts(key.host) and all(listed.gen < oldest.gen for listed in fleet.hosts[oldest.host].keys)
    return oldest if is_unlisted else None


def relist_key(paths: Paths, key: HostKeyFile, rotation: Rotation, now: WallMs) -> None:
    """List the `unlisted_key` of the owner's host again, and revoke its earlier ones. May raise `ConfigError`."""
    with revising(paths, now) as (fleet, sign):
        if unlisted := unlisted_key(key, rotation, fleet):
            sign(_with_key(fleet, unlisted, held=set()))


def _with_key(fleet: Fleet, new: HostKey, *, held: set[HostKey]) -> Fleet:
    """Add a key without an endorsement, and revoke those of its host that are not `held`."""
    entry = fleet.hosts[new.host]
    lost = {(listed.host, listed.gen) for listed in entry.keys if listed not in held}
    hosts = {**fleet.hosts, entry.host: msgspec.structs.replace(entry, keys=(*entry.keys, new))}
    return msgspec.structs.replace(fleet, hosts=hosts, revoked=fleet.revoked | lost)


def pending_request(key: HostKeyFile, rotation: Rotation, fleet: Fleet, now: WallMs) -> bytes:
    """Return the next request for the owner of `fleet`, or nothing. A retirement may have been granted already.

    After a forced switch, a coordinator's fleet can lack even the current key.
    """
    host = HostId(key.host)
    listed = fleet.hosts[host].keys if host in fleet.hosts else ()
    chain = filter(None, (*(old.key for old in rotation.old), key, rotation.next))
    for previous, successor in itertools.pairwise(chain):
        if public_key(successor) not in listed:
            return sign_request(host, successor.gen, successor.seed_bytes, previous_seed=previous.seed_bytes)
    if rotation.next is not None:
        return b""
    due = [old.key.gen for old in rotation.old if rotation.retire or old.retire_at <= now]
    return sign_request(host, key.gen, key.seed_bytes, retire=max(due)) if due else b""


def switch_key(paths: Paths, key: HostKeyFile, rotation: Rotation, now: WallMs) -> None:
    """Make the next key the signing key. The old one is kept, because a resent message keeps its generation."""
    assert rotation.next is not None
    old = (*rotation.old, OldKey(key, now + OVERLAP_MS))
    write_rotation(paths, msgspec.structs.replace(rotation, old=old))
    write_host_key(paths, rotation.next)
    write_rotation(paths, Rotation(old=old, retire=rotation.retire))


def accept_request(paths: Paths, request: RotationRequest, now: WallMs) -> tuple[Fleet, bool]:
    """Sign a revision that grants a request, and return it and whether it is new. May raise `ConfigError`."""
    with revising(paths, now) as (fleet, sign):
        changed = apply_request(fleet, request)
        return (fleet, False) if changed is fleet else (sign(changed), True)
