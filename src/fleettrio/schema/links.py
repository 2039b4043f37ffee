"""The ssh links that this host keeps open."""

import msgspec

from fleettrio.schema.base import Done, Line, Methods

__all__ = ("LinkView", "ReloadLink")


class LinkView(msgspec.Struct, omit_defaults=True):
    """A link that `fleettrio connect` has set up from this host."""

    host: str
    ssh: str
    """The ssh destination."""
    state: str
    """`up`, `retrying`, `needs-login`, `host-key`, `broken` or `off`."""
    detail: str
    """Why the link is not up."""
    is_outdated: bool = False
    """Whether the link is up, and `fleettrio connect` would upgrade the other host."""


class ReloadLink(msgspec.Struct, forbid_unknown_fields=True):
    """Apply the saved settings of a link, and try it now unless it is up. Operator only."""

    host: Line
    reopen: bool = False
    """Also open the link again if it is up."""


METHODS: Methods = {"reload_link": (ReloadLink, Done)}
