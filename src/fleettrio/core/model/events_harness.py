"""What the harness of an agent asks and tells: its hooks, a call that it leaves waiting to be woken, its own polls.

Part of `core.model.events`, which has the rest of what can happen.
"""

from __future__ import annotations

from typing import ClassVar

from fleettrio.core.model.handlers import Event
from fleettrio.core.model.requests import Request
from fleettrio.ids import Gid, MsgId

__all__ = ("HandoutAsked", "HandoutSeen", "NagAsked", "PromptTyped", "TurnSeen")


class HandoutAsked(Request, frozen=True, kw_only=True):
    """A call of an agent takes what may land in it now: at most `most` messages in about `room` characters.

    `via` is `hook`, `rewake` or `poll`; `whens` are those that may land at this moment of its turn. `wait` leaves the
    call open until something is there. The result is `calls.Offered`.
    """

    needs_store: ClassVar[bool] = False
    session: str
    gid: Gid
    whens: frozenset[str]
    room: int
    most: int
    via: str
    wait: bool = False
    takes_task: bool = True
    """False if the turn already has a message to answer."""


class HandoutSeen(Event, frozen=True):
    """The harness showed that the agent has these messages; `turn` received them, if that is known."""

    gid: Gid
    ids: tuple[MsgId, ...]
    turn: str = ""


class TurnSeen(Event, frozen=True):
    """The harness showed that this turn is running."""

    gid: Gid
    turn: str


class PromptTyped(Event, frozen=True):
    """The operator submitted a prompt in `turn`. With `is_queued`, the model has not received it yet."""

    gid: Gid
    turn: str = ""
    is_queued: bool = False


class NagAsked(Request, frozen=True):
    """A turn is about to end: which messages it took shall its agent be reminded of? Result: `calls.Unanswered`."""

    needs_store: ClassVar[bool] = False
    gid: Gid
