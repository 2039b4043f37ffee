"""What a harness reports about its subagents and background commands."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

__all__ = ("WorkReport",)


class WorkReport(msgspec.Struct, frozen=True, kw_only=True):
    """The background work that one event mentions, by the harness's ids. Kinds are those of `WorkStarted`."""

    started: Mapping[str, str] = {}
    """The kind of each piece of work that the event's tool call has left running."""
    ended: tuple[str, ...] = ()
    """Work of whose end the model is being told, or that it has stopped itself."""
    interim: tuple[str, ...] = ()
    """Work that reports to the model and goes on."""
    running: Mapping[str, str] | None = None
    """The kind of everything that is running, if the event lists that. It is "" if the end may never be reported."""
