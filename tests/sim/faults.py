"""Choose the faults of a run from its seed, and count those that are injected.

Each run enables a few kinds of fault until it is healed. Code calls `Faults.fires` wherever a fault could occur, and
must inject the fault if the result is true.
"""

from __future__ import annotations

import random
from collections import Counter

__all__ = ("FILE_FAULTS", "KINDS", "STEERING_CHANCES", "TASK_CHANCES", "Faults")

CHANCES = {
    "crash": 1 / 120,
    "crash-at-a-commit": 1 / 60,
    "link-loss": 1 / 160,
    "delay": 1 / 12,
    "slow-data-lane": 1 / 10,
    "reorder": 1 / 8,
    "duplicate": 1 / 12,
    "drop": 1 / 12,
    "lost-receipt": 1 / 6,
    "full-queue-at-reconnect": 1 / 2,
    "forgery": 1 / 4,
    "rogue-host": 1 / 4,
}
"""The probability of each enabled fault at each opportunity."""
HOST_FAULTS = ("restart", "partition", "freeze", "clock-skew", "clock-step", "stale-heartbeat", "cloned-state")
"""Faults that affect a whole host at a scheduled time (`tests.sim.fault_plan`)."""
LOAD_CASES = ("two-members-on-one-host", "full-inbox", "question-behind-a-full-inbox")
"""Situations that are not faults but that the seeds must also cover."""
SELECTABLE = (*CHANCES, *HOST_FAULTS, *LOAD_CASES)
FEATURE_CASES = ("hook-delivery", "lead-to-lead", "failed-retry")
"""Further situations to cover, which occur only in runs with hooks, leads or lost confirms."""
TAMPERING = ("damaged-ciphertext", "signed-again", "false-sealed", "false-inner-sender", "pre-upgrade-replay")
"""The attacks on the encryption (`tests.sim.tampering`)."""
KINDS = (*SELECTABLE, *FEATURE_CASES, *TAMPERING)
FILE_CHANCES = {
    "lost-transfer": 1 / 6,
    "repeated-transfer": 1 / 6,
    "late-transfer": 1 / 6,
    "slow-disk": 1 / 8,
    "lost-copy": 1 / 8,
    "damaged-copy": 1 / 8,
}
"""The same for attachments. A *transfer* is a CHUNK, a WANT or a NO_FILES."""
FILE_FAULTS = frozenset((*FILE_CHANCES, "full-disk"))
"""The faults of runs with attachments. `tests.sim.files.workload` schedules the full disks."""
STEERING_CHANCES = {"late-hook": 1 / 4, "lost-hook": 1 / 6}
"""The faults of hook events, which only `tests.sim.steering` enables."""
TASK_CHANCES = {
    "lost-report": 1 / 15,
    "late-transcript": 1 / 20,
    "crash-in-a-turn": 1 / 25,
    "full-disk-in-a-turn": 1 / 20,
}
"""The faults that only `tests.sim.tasks` enables."""
SHARE = 0.33
"""The fraction of runs that enable each kind."""
RARE = {"cloned-state": 0.12}
"""Lower fractions for faults that disable most of the checks."""
_CHANCES = CHANCES | FILE_CHANCES | STEERING_CHANCES | TASK_CHANCES


class Faults:
    """The faults enabled in one run, and how often each was injected."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.enabled = {kind for kind in (*SELECTABLE, *sorted(FILE_FAULTS)) if rng.random() < RARE.get(kind, SHARE)}
        self.fault_counts: Counter[str] = Counter()
        self.is_healed = False

    def fires(self, kind: str) -> bool:
        """Decide whether to inject a fault at this opportunity, and count it if so."""
        if self.is_healed or kind not in self.enabled or self._rng.random() >= _CHANCES[kind]:
            return False
        self.fault_counts[kind] += 1
        return True

    def fires_scheduled(self, kind: str) -> bool:
        """Decide whether to inject a scheduled host fault, and count it if so."""
        if self.is_healed or kind not in self.enabled:
            return False
        self.fault_counts[kind] += 1
        return True
