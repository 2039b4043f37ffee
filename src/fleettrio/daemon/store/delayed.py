"""Hold back deferred outbox updates, so that they can be merged with the next update of the same rows.

Under load, a message's receipt follows its broker confirm within a few commits. Writing both at once saves one of the
three writes of its outbox row. A crash may lose a delayed update although later transactions were committed. That is
safe, because the update concerns only its own rows and may be lost anyway (`core.model.actions.RecordSent`).

Invariant: transactions that write the same outbox row keep their order.
"""

import math
from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from fleettrio.core.model.actions import RecordSent, StoreAction
from fleettrio.ids import MsgId


class _Update[T](NamedTuple):
    ticket: T
    msg_ids: set[MsgId]
    due: float


class DelayedUpdates[T]:
    """The tickets of delayed transactions, oldest first."""

    def __init__(self) -> None:
        self._updates: deque[_Update[T]] = deque()

    @property
    def next_due(self) -> float:
        """When the oldest transaction must be written, or infinity if there is none."""
        return self._updates[0].due if self._updates else math.inf

    def add(self, ticket: T, actions: Sequence[StoreAction], due: float | None) -> list[T]:
        """Delay a transaction until `due` if possible, and return the tickets to write now, in order.

        `due` is None unless the transaction may be deferred. One without `actions` releases all the others.
        """
        if not actions:
            return [*self.take(math.inf), ticket]
        if due is None and not self._updates:
            return [ticket]
        msg_ids = [action.row.msg_id for action in actions if type(action) is RecordSent]
        if due is not None and len(msg_ids) == len(actions):
            self._updates.append(_Update(ticket, set(msg_ids), due))
            return []
        written = set(msg_ids)
        last = max(
            (update.due for update in self._updates if not update.msg_ids.isdisjoint(written)), default=-math.inf
        )
        return [*self.take(last), ticket]

    def take(self, until: float) -> list[T]:
        """Remove and return the tickets that are due by `until`."""
        taken = []
        while self._updates and self._updates[0].due <= until:
            taken.append(self._updates.popleft().ticket)
        return taken
