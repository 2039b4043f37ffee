"""Claims: exclusive leases on work keys."""

from typing import Annotated

import msgspec
from msgspec import Meta

from fleettrio.schema.base import Done, Line, Methods, Path

__all__ = ("Claim", "Claimed", "Claims", "ListClaims", "Release")


class Claim(msgspec.Struct, forbid_unknown_fields=True):
    """Claim a work key for the caller. If it is already claimed, the result names the holder."""

    key: Path
    """`key` to ask this host, or `host:key` to ask another."""
    lapsed: bool = False
    """Take over an existing claim if its holder has not been seen for 10 minutes."""


class Claimed(msgspec.Struct, kw_only=True):
    """The current claim on a key."""

    key: str
    arbiter: str
    """The host that grants claims on this key."""
    granted: bool
    """Whether the claim was granted to the caller."""
    holder: str
    """The holder, as `name@host`."""
    fence: int
    """The fencing token, which increases with every grant."""
    at: int
    """When the claim was granted."""
    lapsed: bool
    """Whether the holder has not been seen for 10 minutes, so that the claim can be taken over."""


class Release(msgspec.Struct, forbid_unknown_fields=True):
    """Release a claim that the caller holds."""

    key: Path
    fence: Annotated[int, Meta(ge=1)] | None = None
    """Release only if the claim still has this fencing token."""


class ListClaims(msgspec.Struct, forbid_unknown_fields=True):
    """List the claims that a host has granted."""

    host: Line = ""
    """Defaults to this host."""


class Claims(msgspec.Struct):
    """The claims granted by the host `arbiter`."""

    arbiter: str
    claims: list[Claimed]
    cut: bool
    """Whether the list was truncated."""


METHODS: Methods = {"claim": (Claim, Claimed), "release": (Release, Done), "claims": (ListClaims, Claims)}
