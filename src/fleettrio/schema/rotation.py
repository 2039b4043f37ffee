"""Replace this host's signing key."""

import msgspec

from fleettrio.schema.base import Methods

__all__ = ("Rotate", "RotationStatus")


class Rotate(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """Start a key rotation or report its progress. Operator only."""

    start: bool = False
    """Create the next key, unless one is pending or `retire` finds an old key to revoke."""
    force: bool = False
    """Switch to the next key once the fleet file lists it, without waiting for other hosts."""
    retire: bool = False
    """Revoke the old keys right after the switch. Messages signed with them or encrypted for them are refused."""


class RotationStatus(msgspec.Struct, kw_only=True):
    """The progress of a key rotation. The daemon continues it in the background."""

    state: str
    """`requested` (an owner has yet to add or revoke a key), `distributing` (other hosts or the coordinator lack the
    next key), `overlap` (an old key is still valid) or `idle`."""
    generation: int
    """The generation that signs new messages."""
    next_generation: int = 0
    old_generations: list[int] = []
    """Replaced generations that are still valid."""
    retire_at: int = 0
    """When the last of them is due to be revoked."""
    waiting_for: list[str] = []
    """Hosts that have not reported a revision with the next key."""
    request: str = ""
    """The change that the fleet file lacks, as a line for `fleettrio host rotate --accept` on the owner's host."""
    owner_unreachable: bool = False
    """Whether the latest attempt to send `request` to the owner's daemon failed."""
    coordinator_request: str = ""
    """Like `request`, for the coordinator's fleet file. It is always delivered by hand."""
    problem: str = ""
    """Why the fleet's owner would refuse the next step."""


METHODS: Methods = {"rotate": (Rotate, RotationStatus)}
