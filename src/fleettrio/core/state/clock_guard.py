"""Detect a wall clock that has moved backwards.

While the clock is more than 30 s behind the highest time seen, the gateway cannot tell which messages have expired or
were already delivered. Push delivery stops until the clock catches up or the operator confirms that it is correct.

That confirmation also moves a store creation time in the future back to the present, because messages older than the
store are treated as possibly injected already (`ledger-lost`). If the clock was more than a day ahead, pruning may have
deleted deduplication records early, so the creation time moves forward to the present.

The creation time is only as good as the clock that gave it. A store that replaces another therefore also has the latest
`ts` that the other had received (`store.rollback`), and the confirmation moves that back too.
"""

from fleettrio.core.model.actions import Action, RecordSetting
from fleettrio.core.model.timers import at_wall
from fleettrio.ids import Now, Seconds, WallMs

SETTING = "highest-wall"
CREATED_SETTING = "born"
"""The keys of the high-water mark and the store creation time in the `setting` table."""
RESTORED_SETTING = "restored"
"""Present if the store has taken the place of one that knew more."""
RECEIVED_SETTING = "received-until"
"""The latest `ts` of a message that such a store had received."""
LEDGER_LOST = "ledger-lost"
"""Reason code: the message predates this store, so an earlier delivery cannot be ruled out."""
RESTORED = "restored"
"""Reason code: the message is held, because it may have been cancelled after the store's backup was made."""
SLACK_MS = 30_000
RECORD_EVERY_MS = 60_000
FAR_AHEAD_MS = 86_400_000


class ClockGuard:
    """Tracks the highest wall time seen and the time at which the store was created."""

    def __init__(self, highest: WallMs, store_created_at: WallMs, received_until: WallMs) -> None:
        self.highest = highest
        self.store_created_at = store_created_at
        self.received_until = received_until
        self._recorded = highest

    def observe(self, now: Now) -> list[Action]:
        """Update the high-water mark, and store it whenever it is a minute past the stored value."""
        self.highest = max(self.highest, now.wall)
        if self.highest < self._recorded + RECORD_EVERY_MS:
            return []
        self._recorded = self.highest
        return [RecordSetting(SETTING, str(self.highest), may_wait=True)]  # or a slow disk would hold up a heartbeat

    def is_clock_behind(self, now: Now) -> bool:
        """Return whether the clock is more than `SLACK_MS` behind the high-water mark."""
        return now.wall < self.highest - SLACK_MS

    def status_text(self, now: Now) -> str:
        """Return the status text shown while delivery is suspended."""
        behind_s = (self.highest - now.wall) // 1000
        return f"this host's clock moved back by {behind_s} s; if it is correct now, run `fleettrio doctor --fix clock`"

    def caught_up_at(self, now: Now) -> Seconds:
        return at_wall(WallMs(self.highest - SLACK_MS), now)

    def accept(self, now: Now) -> list[Action]:
        """Reset the high-water mark after the operator has confirmed that the clock is correct."""
        was_far_ahead = self.highest > now.wall + FAR_AHEAD_MS
        self.highest = self._recorded = now.wall
        accepted: list[Action] = [RecordSetting(SETTING, str(now.wall))]
        if was_far_ahead or self.store_created_at > now.wall:
            self.store_created_at = now.wall
            accepted.append(RecordSetting(CREATED_SETTING, str(now.wall)))
        if self.received_until > now.wall:
            self.received_until = now.wall
            accepted.append(RecordSetting(RECEIVED_SETTING, str(now.wall)))
        return accepted
