"""Replace this host's signing key."""

from __future__ import annotations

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
    """Revoke the old keys right after the switch. Messages that they signed are refused from then on."""


class RotationStatus(msgspec.Struct, kw_only=True):
    """The progress of a key rotation. The daemon continues it in the background."""

    state: str
    """`requested` (the owner has not added the next key), `distributing` (other hosts lack it), `overlap` (an old key
    is still valid), `retiring` (an owner has not revoked it yet) or `idle`."""
    generation: int
    """The generation that signs new messages."""
    next_generation: int = 0
    old_generations: list[int] = []
    """Replaced generations that are still valid."""
    retire_at: int = 0
    """When the last of them is due to be revoked."""
    waiting_for: list[str] = []
    """Hosts that have not reported a revision with the next key."""
    needs_owner: bool = False
    """Whether the fleet file lacks the change that `request` asks for."""
    needs_coordinator: bool = False
    """Whether the coordinator's fleet file lacks it."""
    owner_unreachable: bool = False
    """Whether the latest attempt to send `request` to the owner's daemon failed."""
    request: str = ""
    """The line for `fleettrio host rotate --accept` on an owner's host."""
    problem: str = ""
    """Why the owner will refuse `request`."""


METHODS: Methods = {"rotate": (Rotate, RotationStatus)}
