"""The budgets that operators have set for single traces, in place of `[loops] budget`.

Every message that an agent sends in such a trace carries the budget and the time at which it was set. Each host of the
conversation thus learns it without a grant, and the latest wins. Budgets survive restarts.
"""

import json

from fleettrio.core.model.actions import Action, RecordSetting
from fleettrio.ids import TraceId, WallMs

SETTING = "budgets"
"""Key of the store setting that holds the budgets."""
MAX_BUDGETS = 256
"""The least recently used budget is forgotten. A message that carries it restores it."""


class Budgets:
    """The budget of each trace that has one, with the time at which it was set."""

    def __init__(self, stored: str) -> None:
        self._budgets: dict[TraceId, tuple[int, WallMs]] = {
            trace_id: (budget, at) for trace_id, budget, at in json.loads(stored or "[]")
        }

    def get(self, trace_id: TraceId) -> tuple[int, WallMs] | tuple[None, None]:
        """Return the trace's budget and the time at which it was set."""
        if found := self._budgets.pop(trace_id, None):
            self._budgets[trace_id] = found
        return found or (None, None)

    def learn(self, trace_id: TraceId, budget: int, at: WallMs) -> list[Action]:
        """Adopt the budget that a message carries, unless a later one is known."""
        _, known_at = self.get(trace_id)
        return [] if known_at is not None and known_at >= at else self.set(trace_id, budget, at)

    def set(self, trace_id: TraceId, budget: int, at: WallMs) -> list[Action]:
        """Replace the trace's budget, even if the earlier one was set by a clock that is ahead."""
        _, known_at = self.get(trace_id)
        self._budgets[trace_id] = budget, at if known_at is None or known_at < at else WallMs(known_at + 1)
        if len(self._budgets) > MAX_BUDGETS:
            del self._budgets[next(iter(self._budgets))]
        return [RecordSetting(SETTING, json.dumps([[name, *found] for name, found in self._budgets.items()]))]
