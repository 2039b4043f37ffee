"""How a fact reaches the part that knows what to do about it.

Each part of the core has a table: what it has a rule for, and the rule. The gateway joins the tables; a fact or a timer
with two rules, or none, is a mistake that is found when the gateway is made, or when it first happens.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, TypeVar

import msgspec

from fleettrio.core.model.actions import Action
from fleettrio.ids import Now

__all__ = ("Event", "Handler", "Handlers", "Refused", "TimerHandler", "TimerHandlers", "merge_tables")


class Refused(Exception):
    """A verified delivery that this gateway does not take. Never leaves the core: it becomes a refusal."""

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(detail or reason)
        self.reason = reason
        self.detail = detail


class Event(msgspec.Struct, frozen=True, gc=False):
    """Something that happened, in the past tense: a frozen value without behaviour."""


K = TypeVar("K")
V = TypeVar("V")

Handler = Callable[[Any, Now], list[Action]]
"""What is to be done about an event of one type."""
Handlers = Mapping[type[Event], Handler]
TimerHandler = Callable[[tuple[str, ...], Now], list[Action]]
"""What is to be done when a timer is due; it gets the timer's name without its first word."""
TimerHandlers = Mapping[str, TimerHandler]


def merge_tables(*tables: Mapping[K, V]) -> dict[K, V]:
    """One table of all; raises `ValueError` when two have the same entry."""
    joined: dict[K, V] = {}
    for table in tables:
        if twice := joined.keys() & table.keys():
            raise ValueError(f"two rules for {', '.join(map(str, twice))}")
        joined.update(table)
    return joined
