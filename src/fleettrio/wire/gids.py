"""Identifiers on the wire: global entity ids (gids) bound to their host, message ids, and name syntax.

This module is deterministic: callers pass in the entropy and the time.
"""

import functools
import hashlib
import re

from fleettrio._accel import RESERVED_NAMES, is_gid, is_msg_id, is_name, is_trace_id
from fleettrio.ids import FleetId, Gid, HostId, MsgId

__all__ = (
    "GATEWAY_SALT",
    "HUMAN_SALT",
    "NAME_RULE",
    "OPERATOR_RULE",
    "RESERVED_NAMES",
    "MsgIds",
    "derive_gid",
    "is_fleet_id",
    "is_gid",
    "is_msg_id",
    "is_name",
    "is_operator_address",
    "is_trace_id",
    "msg_id_wall_ms",
    "new_msg_id",
    "solo_fleet_id",
)

GATEWAY_SALT = bytes(16)
HUMAN_SALT = b"\x01" * 16
NAME_RULE = "lower-case letters, digits and hyphens, at most 32, not one of: " + " ".join(sorted(RESERVED_NAMES))
"""A description of the names that `is_name` accepts, for error messages."""
OPERATOR_RULE = "must be an operator: human or human@HOST"
_FLEET_ID = re.compile(r"[a-z0-9][a-z0-9-]{0,62}")


@functools.lru_cache(maxsize=4096)
def derive_gid(fleet_id: FleetId | str, host: HostId | str, salt: bytes) -> Gid:
    """Derive a gid from a host and a 16-byte salt. Only envelopes signed by that host can use it as their sender."""
    if len(salt) != 16:
        raise ValueError(f"a salt must be 16 bytes, not {len(salt)}")
    preimage = b"\0".join((b"fleettrio/1 gid", fleet_id.encode(), host.encode(), salt))
    return Gid(_uuid(hashlib.blake2b(preimage, digest_size=32).digest()[:16], version=8))


def solo_fleet_id(entropy: bytes) -> FleetId:
    """Generate the fleet name that a host uses until it joins a fleet. `entropy` must be at least 8 bytes."""
    if len(entropy) < 8:
        raise ValueError("8 bytes of entropy are needed")
    return FleetId("solo-" + entropy[:8].hex())


def new_msg_id(wall_ms: int, entropy: bytes) -> MsgId:
    """Generate a version 7 UUID for the Unix time `wall_ms`. `entropy` must be at least 10 bytes."""
    if len(entropy) < 10:
        raise ValueError("10 bytes of entropy are needed")
    return MsgId(_uuid(wall_ms.to_bytes(6, "big") + entropy[:10], version=7))


class MsgIds:
    """Generates message ids that sort in creation order, even within a millisecond (RFC 9562, 6.2, method 1)."""

    def __init__(self) -> None:
        self._wall_ms, self._count, self._prefix = -1, 0, ""

    def new(self, wall_ms: int, entropy: bytes) -> MsgId:
        """Generate an id like `new_msg_id`. After 4096 ids in one millisecond, further ones sort randomly."""
        if wall_ms != self._wall_ms:
            self._wall_ms, self._count, self._prefix = wall_ms, 0, new_msg_id(wall_ms, entropy)[:15]
        elif self._count < _MAX_COUNTER:
            self._count += 1
        digits, variant = entropy.hex(), "89ab"[entropy[2] >> 4 & 3]
        return MsgId(f"{self._prefix}{self._count:03x}-{variant}{digits[5:8]}-{digits[8:20]}")


_MAX_COUNTER = 0xFFF
"""The largest counter that fits between a UUID's version and variant bits."""


def msg_id_wall_ms(msg_id: MsgId) -> int:
    """Return the timestamp in a version 7 UUID, in milliseconds since the Unix epoch on the sender's clock."""
    return int(msg_id[:8] + msg_id[9:13], 16)


def is_fleet_id(value: str) -> bool:
    return _FLEET_ID.fullmatch(value) is not None


def is_operator_address(address: str) -> bool:
    name, at, host = address.partition("@")
    return name == "human" and (not at or is_name(host))


def _uuid(raw: bytes, *, version: int) -> str:
    digits = f"{int.from_bytes(raw, 'big') & _PAYLOAD_BITS | version << 76 | 0x2 << 62:032x}"
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"


_PAYLOAD_BITS = (1 << 128) - 1 & ~(0xF << 76) & ~(0x3 << 62)
"""The bits of a UUID that are neither version nor variant."""
