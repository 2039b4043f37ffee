"""What may land now: every waiting message is judged anew whenever it could be delivered, never when it was sent.

Each judge knows one reason why a message does not land: it is over, its flow is held, somebody else has its claim, the
work tree must be looked at first. The first that holds or ends it is right; they are asked in the order in
which `parts` names them. A look is taken for what nobody holds or ends. No judge changes anything.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

import msgspec

from fleettrio.core.model.actions import Action
from fleettrio.core.model.rows import InboxRow, InboxState
from fleettrio.ids import Now, WallMs

__all__ = ("Decision", "DeliveryPolicies", "End", "Gate", "Hold", "NeedsDriftCheck", "Policy", "check_expiry")


class Hold(msgspec.Struct, frozen=True):
    """It waits on, and what came later from the same sender with the same `when` waits behind it.

    Whoever holds it pumps its lane again when that is over; with `until` that is done at that moment.
    """

    why: str
    passes: bool = False
    """What came later passes by."""
    until: WallMs | None = None


class End(msgspec.Struct, frozen=True):
    """It is over, undelivered. A message that was offered once ends `unconfirmed(offered)` instead."""

    state: InboxState
    reason: str = ""
    detail: str = ""


class NeedsDriftCheck(msgspec.Struct, frozen=True):
    """The work tree is to be looked at first: for a pull entity the look comes before the offer."""


Decision = Hold | End | NeedsDriftCheck
Policy = Callable[[InboxRow, Now], Decision | None]


class DeliveryPolicies(Protocol):
    """The checks that a gate applies. Implemented by `core.wiring.Components`."""

    @property
    def policies(self) -> Sequence[Policy]:
        """The policies in evaluation order."""

    def acquire_claim(self, row: InboxRow, now: Now) -> tuple[Decision | None, list[Action]]:
        """Acquire the message's claim, if it has one. Called last, immediately before delivery."""


def check_expiry(row: InboxRow, now: Now) -> Decision | None:
    """Nothing is delivered after `expiresAt`, by this host's clock."""
    return End(InboxState.EXPIRED) if row.expires_at <= now.wall else None


class Gate:
    def __init__(self, *, policies: DeliveryPolicies) -> None:
        self._policies = policies

    def take(self, row: InboxRow, now: Now, *, is_looked_at: bool = False) -> tuple[Decision | None, list[Action]]:
        """The last question, when its agent is ready for it: may ask for what only one can have.

        `is_looked_at`: the work tree has been looked at for it already.
        """
        verdict = self.judge(row, now)
        if verdict is not None and not (is_looked_at and isinstance(verdict, NeedsDriftCheck)):
            return verdict, []
        return self._policies.acquire_claim(row, now)

    def judge(self, row: InboxRow, now: Now) -> Decision | None:
        """Why `row` does not land now; None: it may."""
        look: NeedsDriftCheck | None = None
        for judge in self._policies.policies:
            verdict = judge(row, now)
            if verdict is None:
                continue
            if not isinstance(verdict, NeedsDriftCheck):
                return verdict
            look = verdict
        return look
