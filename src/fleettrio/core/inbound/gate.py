"""Decide whether a queued message may be delivered now.

Policies are evaluated at every delivery attempt, not when the message is sent. Each policy checks one condition: for
example, the message has expired, its flow is held, another agent has its claim, or the worktree needs a drift check.
They run in the order of `core.wiring.Components.policies`, and the first `Hold` or `End` wins. A drift check is
requested only if no policy holds or ends the message. Policies have no side effects.
"""

from collections.abc import Callable, Sequence
from typing import Protocol, TypeGuard

import msgspec

from fleettrio.core.model.actions import Action
from fleettrio.core.model.delegates import NOT_AUTHORISED
from fleettrio.core.model.rows import InboxRow, InboxState
from fleettrio.ids import MsgId, Now, WallMs


class Hold(msgspec.Struct, frozen=True):
    """Keep the message queued. Later messages with the same sender and `when` queue behind it.

    The component that imposed the hold must restart delivery when it lifts the hold. If `until` is set, a timer
    restarts delivery at that time.
    """

    reason: str
    allows_overtaking: bool = False
    """Whether later messages may overtake the held one."""
    until: WallMs | None = None
    withholds: bool = True
    """If false, it only keeps the message out of the agent's turns: a reply answers its request and a waiting call."""


class End(msgspec.Struct, frozen=True):
    """Finish the message undelivered. If a client may have seen it, it ends as `unconfirmed(offered)` instead."""

    state: InboxState
    reason: str = ""
    detail: str = ""


class NeedsDriftCheck(msgspec.Struct, frozen=True):
    """Check the recipient's worktree for drift before offering or injecting the message."""


class NeedsNewConversation(msgspec.Struct, frozen=True):
    """Leave the message to the transport, which can start a new conversation. No call may take it."""

    once_reserved: Hold | End | None
    """The decision after the transport's readiness check."""


Decision = Hold | End | NeedsDriftCheck | NeedsNewConversation
Policy = Callable[[InboxRow, Now], Decision | None]


class DeliveryPolicies(Protocol):
    """The checks that a gate applies. Implemented by `core.wiring.Components`."""

    @property
    def policies(self) -> Sequence[Policy]:
        """The policies in evaluation order."""

    @property
    def plain_policies(self) -> Sequence[Policy]:
        """Those that can apply to a message that answers nothing and has no files, claim or worktree snapshot."""

    def acquire_claim(self, row: InboxRow, now: Now) -> tuple[Decision | None, list[Action]]:
        """Acquire the message's claim, if it has one. Called last, immediately before delivery."""

    def tasks_of(self, row: InboxRow) -> frozenset[MsgId]:
        """Return the open tasks that the message continues, as a result or a wake-up."""


def is_barred(decision: Decision | None) -> TypeGuard[End]:
    """Return whether the recipient takes nothing from the sender, so that waiting for another response is futile."""
    return isinstance(decision, End) and decision.reason == NOT_AUTHORISED


def is_withheld(decision: Decision | None) -> bool:
    """Return whether a reply must not count as the answer to its request yet."""
    return isinstance(decision, Hold) and decision.withholds


class Gate:
    """Applies the delivery policies to queued messages."""

    def __init__(self, *, policies: DeliveryPolicies) -> None:
        self._policies = policies

    def admit(self, row: InboxRow, now: Now, *, is_reserved: bool = False) -> tuple[Decision | None, list[Action]]:
        """Run the final check once the recipient is ready, and acquire the message's claim if it passes.

        Set `is_reserved` if the transport has checked the worktree and the conversation for this attempt.
        """
        decision = self.check(row, now)
        if is_reserved and isinstance(decision, NeedsNewConversation):
            decision = decision.once_reserved
        if decision is not None and not (is_reserved and isinstance(decision, NeedsDriftCheck)):
            return decision, []
        return self._policies.acquire_claim(row, now)

    def tasks_of(self, row: InboxRow) -> frozenset[MsgId]:
        """Return the open tasks that a message continues. See `core.inbound.shared_turn`."""
        return self._policies.tasks_of(row)

    def check(self, row: InboxRow, now: Now) -> Decision | None:
        """Return the decision that prevents delivery of `row` now, or None if it is deliverable."""
        drift_check: NeedsDriftCheck | None = None
        is_plain = not (row.re or row.files or row.claim or row.has_causal)
        for policy in self._policies.plain_policies if is_plain else self._policies.policies:
            decision = policy(row, now)
            if decision is None:
                continue
            if not isinstance(decision, NeedsDriftCheck):
                return decision
            drift_check = decision
        return drift_check
