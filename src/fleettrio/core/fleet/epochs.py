"""Number this daemon's heartbeats and detect clones of this host.

Each heartbeat carries `(epoch, seq)`. The epoch identifies one incarnation of the daemon, and `seq` counts heartbeats.

Invariants:
1. An epoch is stored before it is used, and only increases. `seq` increases with every heartbeat.
2. A peer that has seen a higher number refuses our heartbeats as `stale-epoch` and reports that number. We continue
   above it, up to one day ahead of our clock. The refusal has no other effect.
3. An epoch more than a day ahead came from a wrong clock. No peer accepts it, so the epoch is reset to the current
   time.
4. A heartbeat that is signed with our key but was not sent by us comes from a clone. We send one more heartbeat so that
   the clone detects us too, then stay disconnected from the broker until the operator intervenes.
"""

from fleettrio.core.fleet.roster import MAX_EPOCH_AHEAD_MS, Roster
from fleettrio.core.model.actions import Action, AppendJournal, RecordSetting
from fleettrio.core.model.settings import Settings
from fleettrio.ids import HostId, Now, WallMs

SETTING = "epoch"
CLONE_GRACE_S = 1.0
"""Delay between the final heartbeat and the end of the session after a clone is detected."""
STALE_EPOCH = "stale-epoch"


class Epochs:
    """Tracks the current heartbeat number and the epochs that this process has used."""

    def __init__(self, settings: Settings, roster: Roster) -> None:
        self._settings = settings
        self._roster = roster
        self.epoch = settings.epoch
        self.seq = 0
        self.clone_error = ""
        """Error text that describes a detected clone; empty if there is none."""
        self._issued = {settings.epoch}
        self._ignore_until = WallMs(0)
        """Heartbeats dated up to this time are not evidence of a clone.

        They usually come from the previous process, whose clock may have been ahead of ours.
        """

    def start(self, now: Now) -> list[Action]:
        """Store this process's epoch, resetting it first if it is too far ahead."""
        self._ignore_until = max(now.wall, self._settings.highest_wall)
        return self._reset_if_ahead(now) or self._set_epoch(self.epoch, now)

    def next_heartbeat(self, now: Now) -> list[Action]:
        """Increment `seq` and return any store actions that must precede the heartbeat."""
        self.seq += 1
        return self._reset_if_ahead(now)

    def refused(self, host: HostId, known: str, now: Now) -> list[Action]:
        """Move above `known`, the heartbeat number that `host` reported in a `stale-epoch` refusal.

        Returns no actions if the number is invalid or not above the current one.
        """
        number = parse_number(known)
        if number is None or number <= (self.epoch, self.seq):
            return []  # the refusal concerns a replay of an old heartbeat
        if number[0] + 1 > now.wall + MAX_EPOCH_AHEAD_MS:
            text = f"{host} has seen heartbeat {known} from this host; ignored because it is more than a day ahead"
            return [self._alarm(host, "too-far", text)]
        text = f"{host} has seen heartbeat {known} from this host; continuing with a higher epoch"
        return [*self._set_epoch(number[0] + 1, now), self._alarm(host, "stale-epoch", text)]

    def detect_clone(self, epoch: int, seq: int, sent_at: WallMs) -> list[Action]:
        """Check whether a heartbeat signed with this host's key comes from a clone.

        Returns a journal entry if it does, unless a clone has already been detected.
        """
        is_ours = epoch in self._issued and (epoch != self.epoch or seq <= self.seq)
        if is_ours or self.clone_error or sent_at <= self._ignore_until:
            return []
        self.clone_error = f"another machine uses this host's key (its number is {format_number(epoch, seq)})"
        return [self._alarm(self._settings.me.host, "clone", self.clone_error)]

    def clear_clone(self, now: Now) -> list[Action]:
        """Start a new epoch after the operator has confirmed that the clone is gone."""
        self.clone_error, self._ignore_until = "", now.wall
        return self._set_epoch(max(self.epoch + 1, now.wall), now)

    def _reset_if_ahead(self, now: Now) -> list[Action]:
        if self.epoch <= now.wall + MAX_EPOCH_AHEAD_MS:
            return []
        text = f"epoch {self.epoch} came from a clock that was ahead; reset to {now.wall}"
        self._roster.reset_revision(now.wall, now.wall)
        return [*self._set_epoch(now.wall, now), self._alarm(self._settings.me.host, "clock", text)]

    def _set_epoch(self, epoch: int, now: Now) -> list[Action]:
        self.epoch = epoch
        self._issued.add(epoch)
        self._roster.reset_revision(max(epoch, self._roster.rev), now.wall)
        return [RecordSetting(SETTING, str(epoch))]

    def _alarm(self, host: HostId, reason: str, text: str) -> AppendJournal:
        return AppendJournal("epoch", None, None, self._settings.trace_id, host, reason, text, alarm=True)


def format_number(epoch: int, seq: int) -> str:
    """Format a heartbeat number as `epoch/seq`, the form used in `stale-epoch` refusals."""
    return f"{epoch}/{seq}"


def parse_number(text: str) -> tuple[int, int] | None:
    """Parse `epoch/seq` from untrusted text, returning None if it is invalid."""
    epoch, _, seq = text.partition("/")
    if not all(part.isascii() and part.isdigit() and len(part) <= 16 for part in (epoch, seq)):
        return None
    return int(epoch), int(seq)
