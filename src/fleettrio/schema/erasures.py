"""Erase the text of a message."""

import msgspec

from fleettrio.schema.base import Line, Methods

__all__ = ("METHODS", "Erase", "Erased", "HostErasure")


class Erase(msgspec.Struct, forbid_unknown_fields=True):
    """Remove a message's text and attachments from this host, and recall it if it is still queued.

    If this host sent it, the other hosts that may have it are asked until they confirm. The call waits a few seconds
    for them, and can be repeated. An agent may erase what it sent, and the operator any message on this host.
    """

    id: Line
    """A message id, as for `show`."""


class HostErasure(msgspec.Struct):
    """How far one host has erased a message."""

    host: str
    state: str
    """`erased`, `pending`, `failed` or `unreachable`, which is not tried again."""
    detail: str = ""
    """The reason, for display."""
    kept: list[str] = []
    """The files and folders of fleettrio on that host that were not changed and may hold the text."""


class Erased(msgspec.Struct):
    """The progress of an erasure."""

    msg_id: str
    short: str
    hosts: list[HostErasure]
    """This host comes first."""
    exit_code: int
    """The CLI's exit code: 0 only if every one of `hosts` has erased the message."""
    sender_host: str = ""
    """For a received message that its sender has not erased, the host that still has it."""
    copies: list[str] = []
    """The short ids of other messages on this host that quote the text. Only the first call can find them."""


METHODS: Methods = {"erase": (Erase, Erased)}
