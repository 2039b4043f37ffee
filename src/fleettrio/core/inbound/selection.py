"""Select the queued messages that a pull or hook call receives, by passing each through the gate in order.

Invariants:
1. A held message also blocks later messages with the same sender and `when`, unless its hold allows overtaking.
   So does one that needs a new conversation.
2. Messages that the gate ends are finished during selection.
3. Messages that need a drift check are listed but not selected. Once a check's results are available, a message that
   arrived too late for that check blocks later ones like a held message.
"""

from collections.abc import Callable, Iterable

import msgspec

from fleettrio.core.inbound.drift_check import DriftChecks
from fleettrio.core.inbound.gate import End, Gate, Hold, NeedsDriftCheck, NeedsNewConversation
from fleettrio.core.inbound.shared_turn import SharedTurn
from fleettrio.core.model.actions import Action
from fleettrio.core.model.calls import CallRegistry, HookDeliveryCall, PullCall
from fleettrio.core.model.rows import InboxRow
from fleettrio.core.state.ledger import Ledger
from fleettrio.ids import Gid, Now

FRAME_OVERHEAD = 700
"""Approximate number of characters that the frame adds to a message."""


class Selection(msgspec.Struct):
    """The selected messages, those that need a drift check first, and the actions that selection produced."""

    rows: list[InboxRow]
    unchecked: list[InboxRow]
    actions: list[Action]


class Selector:
    """Chooses deliverable messages within a call's count and size limits."""

    def __init__(self, ledger: Ledger, gate: Gate, drift_checks: DriftChecks, calls: CallRegistry) -> None:
        self._ledger = ledger
        self._gate = gate
        self._drift_checks = drift_checks
        self._calls = calls

    def select(
        self,
        waiting: Iterable[InboxRow],
        on_hold: Callable[[InboxRow, Hold], None],
        now: Now,
        *,
        limit: int | None = None,
        max_chars: int | None = None,
        max_tasks: int | None = None,
        turn: SharedTurn | None = None,
    ) -> Selection:
        """Select up to `limit` messages from `waiting`, totalling about `max_chars` characters.

        The first message is exempt from the size limit. `on_hold` is called for each held message. Once `max_tasks`
        selected messages want a reply, only `now` messages are added; the others can wait for a later turn. So
        does a task behind another host's message, unless only the operator's next prompt would deliver it.
        """
        selection, blocked = Selection([], [], []), set[tuple[Gid, str]]()
        for row in turn.filter(waiting, selection.rows) if turn else waiting:
            if len(selection.rows) + len(selection.unchecked) == limit:
                break
            if (row.sender, row.when) in blocked:
                continue
            if max_chars is not None and selection.rows and row.size + FRAME_OVERHEAD > max_chars:
                break
            if max_tasks is not None and _needs_later_turn(row, selection.rows, max_tasks, can_wake=turn is not None):
                blocked.add((row.sender, row.when))
                continue
            decision, claim_actions = self._gate.admit(row, now)
            selection.actions += claim_actions
            match decision:
                case End(state, reason, detail):
                    selection.actions += self._ledger.finish_undelivered(row, now, state, reason, detail)
                case Hold() | NeedsNewConversation():
                    if _blocks(row, decision, on_hold):
                        blocked.add((row.sender, row.when))
                case NeedsDriftCheck():
                    selection.unchecked.append(row)
                    if self._drift_checks.has_results:
                        blocked.add((row.sender, row.when))
                case None:
                    selection.rows.append(row)
                    max_chars = None if max_chars is None else max_chars - row.size - FRAME_OVERHEAD
        return selection

    def resolve_if_nonblocking(self, call: PullCall | HookDeliveryCall) -> list[Action]:
        """Resolve a non-blocking call with an empty result, unless it is waiting for a drift check."""
        is_done = not call.wait and self._calls.is_open(call.call) and not self._drift_checks.is_running(call.gid)
        return self._calls.resolve_empty(call.call) if is_done else []


def _needs_later_turn(row: InboxRow, chosen: list[InboxRow], max_tasks: int, *, can_wake: bool) -> bool:
    if row.when == "now":
        return False
    would_lose_answer = row.wants_reply and bool(chosen) and chosen[0].from_host != row.from_host
    can_wait = can_wake or row.when == "turn"
    return (would_lose_answer and can_wait) or sum(each.wants_reply for each in chosen) >= max_tasks


def _blocks(row: InboxRow, decision: Hold | NeedsNewConversation, on_hold: Callable[[InboxRow, Hold], None]) -> bool:
    """Report a hold, and return whether later messages must wait behind `row`."""
    if isinstance(decision, NeedsNewConversation):
        return True
    on_hold(row, decision)
    return not decision.allows_overtaking
