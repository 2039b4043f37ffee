"""Announce whether a pull client with a role is waiting for messages, so that pools prefer the running members.

Such a client has `wakes` set from its first waiting pull until it has had none for `LAPSE_S`.
"""

import msgspec

from fleettrio.core.fleet.presence import HeartbeatSender
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Action
from fleettrio.core.model.calls import CallRegistry
from fleettrio.core.model.handlers import TimerHandlers
from fleettrio.core.model.timers import Timers
from fleettrio.ids import Gid, Now, Seconds

LAPSE_S = 5.0


class Listeners:
    """Follows the pulls of the local agents that have a role and no transport."""

    def __init__(self, roster: Roster, presence: HeartbeatSender, calls: CallRegistry, timers: Timers) -> None:
        self._roster = roster
        self._presence = presence
        self._calls = calls
        self._timers = timers
        self.timer_handlers: TimerHandlers = {"listening": lambda name, now: self._on_lapse(Gid(name[0]), now)}

    def start(self, now: Now) -> None:
        """Give the clients that were listening before a restart time to reconnect."""
        for gid in [entity.gid for entity in self._roster.entities.values() if entity.wakes]:
            self.on_pull(gid, now)

    def on_pull(self, gid: Gid, now: Now) -> None:
        """Note that `gid` has begun to wait for messages."""
        if self._set_wakes(gid, now, wakes=True):
            self._timers.set(("listening", gid), Seconds(now.mono + LAPSE_S))

    def _on_lapse(self, gid: Gid, now: Now) -> list[Action]:
        if self._calls.pulls_of(gid):
            self.on_pull(gid, now)
        else:
            self._set_wakes(gid, now, wakes=False)
        return []

    def _set_wakes(self, gid: Gid, now: Now, *, wakes: bool) -> bool:
        """Update the agent, and return whether it is one that this class follows."""
        entity = self._roster.entities.get(gid)
        if entity is None or not entity.role or entity.takes != "pull" or entity.target:
            return False
        if entity.wakes != wakes:
            self._roster.put(msgspec.structs.replace(entity, wakes=wakes))
            self._presence.changed(gid, now)
        return True
