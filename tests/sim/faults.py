"""Choose the faults of a run from its seed, and count those that are injected.

Each run enables a few kinds of fault until it is healed. Code calls `Faults.fires` wherever a fault could occur, and
must inject the fault if the result is true.
"""

import math
import random
from collections import Counter
from collections.abc import Callable

from tests.sim.tiers import MAX_FAULTS, SCRIPTED_LIMITS, TOLERATED, Tier, target_tier, tier_of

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
WORKLOAD = frozenset(
    (
        *LOAD_CASES,
        *("outage", "attempts", "killed-client", "fresh", "few-open-tasks"),
        *("grant", "rotation", "backup", "cost-change", "connections"),
    )
)
"""What models, operators and networks do in normal operation. It is enabled like a fault, but no tier limits it."""
_CHANCES = CHANCES | FILE_CHANCES | STEERING_CHANCES | TASK_CHANCES


class Faults:
    """The faults enabled in one run, and how often each was injected."""

    def __init__(self, rng: random.Random, now: Callable[[], float]) -> None:
        self._rng = rng
        self._now = now
        self.enabled = {kind for kind in (*SELECTABLE, *sorted(FILE_FAULTS)) if rng.random() < SHARE}
        if self.enabled & {"clock-skew", "clock-step"}:
            self.enabled.add("large-skew")
        self.fault_counts: Counter[str] = Counter()
        self.is_healed = False
        self._remaining: dict[str, list[float]] = {}
        """For each kind whose number is limited, the earliest time of each fault that is still to come."""

    def plan(self, seed: int, feature_count: int, from_s: float, to_s: float) -> Tier:
        """Reduce the enabled faults to those of the seed's target tier, and return the tier of the result."""
        max_faults = math.inf
        if target_tier(seed) is Tier.B:
            self.enabled &= TOLERATED | WORKLOAD
        elif target_tier(seed) is Tier.C:
            max_faults = MAX_FAULTS
            self._keep_few(random.Random(f"few faults {seed}"), from_s, to_s)
        return tier_of(self.enabled - WORKLOAD, max_faults, feature_count)

    def _keep_few(self, rng: random.Random, from_s: float, to_s: float) -> None:
        kinds = sorted(self.enabled - WORKLOAD - SCRIPTED_LIMITS)
        for at in sorted(rng.uniform(from_s, to_s) for _ in range(MAX_FAULTS if kinds else 0)):
            kind = rng.choice(kinds)
            self._remaining.setdefault(kind, []).append(at if kind in _CHANCES else 0.0)  # or it has its own time
        self.enabled &= WORKLOAD | self._remaining.keys()

    def fires(self, kind: str) -> bool:
        """Decide whether to inject a fault at this opportunity, and count it if so."""
        return not self.is_healed and kind in self.enabled and self._rng.random() < _CHANCES[kind] and self._take(kind)

    def fires_scheduled(self, kind: str) -> bool:
        """Decide whether to inject a scheduled fault, and count it if so."""
        return not self.is_healed and kind in self.enabled and self._take(kind)

    def _take(self, kind: str) -> bool:
        if (times := self._remaining.get(kind)) is not None:
            if not times or self._now() < times[0]:
                return False
            del times[0]
        self.fault_counts[kind] += 1
        return True
