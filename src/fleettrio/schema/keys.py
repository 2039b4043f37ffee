"""Look up or cancel what the caller has sent under its idempotency keys."""

from typing import Annotated

import msgspec
from msgspec import Meta

from fleettrio.schema.base import Line, Methods

__all__ = (
    "METHODS",
    "CancelKey",
    "CheckKeys",
    "KeyCancelled",
    "Keyed",
    "KeysChecked",
    "OpenKeys",
    "OpenKeysFound",
    "OpenTask",
    "Stranded",
    "StrandedFound",
    "StrandedTasks",
)


class Keyed(msgspec.Struct, forbid_unknown_fields=True):
    """A body, and the key with which it would be sent."""

    key: Line
    body: bytes


class CheckKeys(msgspec.Struct, forbid_unknown_fields=True):
    """Compare bodies with what their keys were used for, and fail with `key-conflict` if one differs. Send nothing."""

    items: Annotated[list[Keyed], Meta(max_length=256)]


class KeysChecked(msgspec.Struct):
    """The result of `check_keys`."""

    known: int
    """How many of the keys have a message. The others are new, were pruned, or belong to another sender."""


class OpenKeys(msgspec.Struct, forbid_unknown_fields=True):
    """List the caller's unfinished messages that have a key of the form `PREFIX-NUMBER`."""

    prefix: Line
    all: bool | msgspec.UnsetType = msgspec.UNSET
    """List the finished messages too."""


class OpenTask(msgspec.Struct):
    """A message that may still be delivered or answered."""

    key: str
    short: str
    """The short form of its id."""
    preview: str
    """The start of its body, if that was kept."""


class OpenKeysFound(msgspec.Struct):
    """The result of `open_keys`."""

    tasks: list[OpenTask]


class CancelKey(msgspec.Struct, forbid_unknown_fields=True):
    """Cancel the caller's unfinished messages that have this key, or one of the form `KEY-NUMBER`."""

    key: Line
    interrupt: bool = False
    """Also interrupt the turns that have received one."""


class KeyCancelled(msgspec.Struct):
    """The short ids of a key's unfinished messages, by outcome."""

    cancelled: list[str] = []
    """These will not be delivered, or were interrupted."""
    started: list[str] = []
    """These had been delivered, and go on."""
    pending: list[str] = []
    """The recipients' hosts have yet to decide on these."""
    problem: str = ""
    """Why an interrupt failed."""


class Stranded(msgspec.Struct, forbid_unknown_fields=True):
    """List the caller's queued pool tasks that only these agents can take. The operator gets all of this host's."""

    agents: list[Line]
    """The addresses of the agents that are about to be stopped."""


class StrandedTasks(msgspec.Struct):
    """The queued tasks of one pool and batch."""

    pool: str
    key: str
    """The key of the caller's batch, if they belong to one."""
    ids: list[str]
    members: list[str]
    """The global ids of the pool's members."""


class StrandedFound(msgspec.Struct):
    """The result of `stranded`."""

    queued: list[StrandedTasks]


METHODS: Methods = {
    "cancel_key": (CancelKey, KeyCancelled),
    "check_keys": (CheckKeys, KeysChecked),
    "open_keys": (OpenKeys, OpenKeysFound),
    "stranded": (Stranded, StrandedFound),
}
