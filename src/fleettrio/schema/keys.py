"""Look up what the caller has sent under its idempotency keys."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta

from fleettrio.schema.base import Line, Methods

__all__ = ("METHODS", "CheckKeys", "Keyed", "KeysChecked", "OpenKeys", "OpenKeysFound", "OpenTask")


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


METHODS: Methods = {"check_keys": (CheckKeys, KeysChecked), "open_keys": (OpenKeys, OpenKeysFound)}
