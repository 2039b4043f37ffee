"""The steps of a key rotation, on the rotating host and on the owner's host.

    created ──the owner adds it──► listed ──every host has that revision──► signing ──14 days──► old key revoked

`keys/host.json` always holds the key that signs new messages, and `keys/rotation.json` holds the others. Each step
writes the files in an order from which the rotation can continue after a crash.
"""

from __future__ import annotations

import secrets

import msgspec

from fleettrio.config.paths import Paths
from fleettrio.identity.keys import HostKeyFile, OldKey, Rotation, write_host_key, write_rotation
from fleettrio.identity.owner import revising
from fleettrio.ids import HostId, WallMs
from fleettrio.wire.fleet import Fleet
from fleettrio.wire.kinds import Kind, longest_lifetime_ms
from fleettrio.wire.rotation import RotationRequest, apply_request, sign_request
from fleettrio.wire.signing import SKEW_MS

__all__ = ("OVERLAP_MS", "accept_request", "next_key", "pending_request", "switch_key")

OVERLAP_MS = max(map(longest_lifetime_ms, Kind)) + SKEW_MS
"""How long the old key stays valid after the switch. By then every message that it signed has expired."""


def next_key(key: HostKeyFile) -> HostKeyFile:
    """Create the generation after `key`."""
    return msgspec.structs.replace(key, gen=key.gen + 1, seed=secrets.token_bytes(32).hex())


def pending_request(key: HostKeyFile, rotation: Rotation, now: WallMs) -> bytes:
    """Return the request that the rotation depends on, or nothing if it only has to wait for time to pass."""
    host = HostId(key.host)
    if rotation.next is not None:
        return sign_request(host, rotation.next.gen, rotation.next.seed_bytes, previous_seed=key.seed_bytes)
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
