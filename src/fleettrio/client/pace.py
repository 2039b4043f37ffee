"""Choose the prefetch of a worker that was given none, from the time that its handler takes.

Only that time counts, not the pauses between tasks. A quick worker therefore announces its room once, and still has it
when the next batch begins.
"""

import collections

AHEAD_S = 1.0
"""How much work may wait for a worker."""
FETCH_S = 0.02
"""How much of that it fetches at once. The rest can still be cancelled or move, even if the worker crashes."""
STEPS = (8, 64)
"""The prefetches above 1. They are few, because each change is announced to every host."""
MIN_SAMPLES = 8


class Pace:
    """The numbers of tasks for one slot. Both are 1 until the handler has proved to be quick."""

    def __init__(self) -> None:
        self.prefetch = 1
        self.fetch = 1
        self._durations: collections.deque[float] = collections.deque(maxlen=STEPS[-1])

    def record(self, duration_s: float) -> None:
        self._durations.append(duration_s)

    def update(self, running_s: float) -> None:
        """Choose the numbers, given the age of the oldest running task. A step up needs twice the step's rate."""
        is_known = len(self._durations) >= MIN_SAMPLES and running_s < AHEAD_S
        rate = len(self._durations) / max(sum(self._durations), 1e-6) if is_known else 0.0
        reached = (step for step in STEPS if rate * AHEAD_S >= (step if step <= self.prefetch else 2 * step))
        self.prefetch = max(reached, default=1)
        self.fetch = max(1, min(self.prefetch, int(rate * FETCH_S)))
