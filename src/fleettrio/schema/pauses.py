"""Pause and resume delivery."""

from typing import Annotated

import msgspec

from fleettrio.limits import MAX_BUDGET
from fleettrio.schema.base import Line, Methods

__all__ = ("Pause", "Paused", "PausedAt")


class Pause(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """Pause or resume delivery.

    - `pause`: Pause delivery. Messages stay queued until it is resumed or they expire.
    - `resume`: Resume delivery after a pause, a detected loop or a restore. Operator only.
    """

    target: Line = ""
    """An agent (`name` or `name@host`), a host (`host` or `@host`), a trace id, or a message id for its trace."""
    all: bool = False
    """Apply to all delivery on every host, instead of to `target`."""
    budget: Annotated[int, msgspec.Meta(ge=1, le=MAX_BUDGET)] | msgspec.UnsetType = msgspec.UNSET
    """For `resume` with a trace or message id: the number of further exchanges that the conversation may have."""


class PausedAt(msgspec.Struct):
    """The outcome of a pause or resume request on one host."""

    host: str
    state: str
    """`done`, `failed`, `waiting` (no response yet) or `refused` (a fleet-wide request without the `pause` grant)."""
    sentence: str
    """Status text for display."""


class Paused(msgspec.Struct):
    """The outcome of a pause or resume request on each host."""

    target: str
    """A description of the target, for display."""
    hosts: list[PausedAt]
    resumed: bool = False
    """For `resume`: whether any host lifted a pause or released a message."""


METHODS: Methods = {
    "pause": (Pause, Paused),
    "resume": (Pause, Paused),
}
