"""Announce that a pull client is *disconnected*: for `GRACE_S`, no connection that has fetched its messages was open.

This does not mean that it has exited, since a shell script is connected only while it runs a command. But a client
gives up the messages that it has not acknowledged when it disconnects.

An agent without a role is followed only from its first fetch, and the operator never.
"""

import msgspec

from fleettrio.core.fleet.presence import HeartbeatSender
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Action, RecordEntity
from fleettrio.core.model.handlers import TimerHandlers
from fleettrio.core.model.requests import CallEnded
from fleettrio.core.model.rows import Entity
from fleettrio.core.model.timers import Timers
from fleettrio.core.state.ledger import Ledger
from fleettrio.ids import Gid, Now, Seconds

GRACE_S = 60.0
RESTART_GRACE_S = 1_800.0
"""For a client that had a message when the daemon stopped. It may not reconnect until it has finished that."""
_TIMER = "disconnected"


class Connections:
    """Maintains `Entity.disconnected` and `Entity.hung_up`."""

    def __init__(self, human: Gid, roster: Roster, presence: HeartbeatSender, ledger: Ledger, timers: Timers) -> None:
        self._human = human
        self._roster = roster
        self._presence = presence
        self._ledger = ledger
        self._timers = timers
        self.sessions: dict[str, Gid] = {}
        """The open connections that have fetched messages."""
        self.timer_handlers: TimerHandlers = {_TIMER: lambda name, now: self._update(Gid(name[0]), now)}

    def start(self, now: Now) -> None:
        """Give the clients time to reconnect. Call this after the inbox has started."""
        for entity in self._roster.entities.values():
            if self._has_unacknowledged(entity.gid):
                self._expect(entity.gid, GRACE_S if entity.hung_up else RESTART_GRACE_S, now)
            else:
                self.on_attached(entity, now)

    def on_attached(self, entity: Entity, now: Now) -> None:
        if entity.role:
            self._expect(entity.gid, GRACE_S, now)

    def on_first_pull(self, session: str, gid: Gid, now: Now) -> list[Action]:
        self.sessions[session] = gid
        return [*self._set_hung_up(gid, hung_up=False), *self._update(gid, now)]

    def call_ended(self, event: CallEnded, now: Now) -> list[Action]:
        if event.gone and (gid := self.sessions.pop(event.session, None)) and event.hung_up:
            self._expect(gid, GRACE_S, now)
            if self._has_unacknowledged(gid) and gid not in self.sessions.values():
                return self._set_hung_up(gid, hung_up=True)
        return []

    def _has_unacknowledged(self, gid: Gid) -> bool:
        return any(row.repeat for row in self._ledger.queue(gid))

    def _set_hung_up(self, gid: Gid, *, hung_up: bool) -> list[Action]:
        entity = self._client(gid)
        if entity is None or entity.hung_up == hung_up:
            return []
        return [RecordEntity(self._roster.put_unannounced(msgspec.structs.replace(entity, hung_up=hung_up)))]

    def _expect(self, gid: Gid, seconds: float, now: Now) -> None:
        if self._client(gid):
            self._timers.set((_TIMER, gid), Seconds(now.mono + seconds))

    def _client(self, gid: Gid) -> Entity | None:
        entity = self._roster.entities.get(gid)
        return entity if entity and entity.takes == "pull" and not entity.target and gid != self._human else None

    def _update(self, gid: Gid, now: Now) -> list[Action]:
        entity = self._client(gid)
        if entity is None or entity.disconnected == (gid not in self.sessions.values()):
            return []
        entity = self._roster.put(msgspec.structs.replace(entity, disconnected=not entity.disconnected))
        self._presence.changed(gid, now)
        return [RecordEntity(entity)]
