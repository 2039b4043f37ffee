"""What this host owes the hosts that it asked: the word that a question is not asked any more (ABANDONED).

Rules:
1. The asker's row has `owes` until the broker confirmed the notice; it is told again at every session's start.
2. Past `expiresAt` nothing is owed: the other host has ended the question by itself.
3. A neighbour is told without a broker.
"""

from __future__ import annotations

import msgspec

from fleettrio.core.fleet.link import BrokerLink, ForAbandon
from fleettrio.core.model.actions import Action
from fleettrio.core.model.envelopes import GatewayIdentity, control
from fleettrio.core.model.handlers import CoreCallbacks
from fleettrio.core.model.rows import Key, SentRow
from fleettrio.core.state.outbox import Outbox
from fleettrio.ids import Now, TurnId
from fleettrio.wire.bodies import TurnNotice
from fleettrio.wire.envelope import Kind

__all__ = ("AbandonNotifier",)


class AbandonNotifier:
    def __init__(self, me: GatewayIdentity, link: BrokerLink, outbox: Outbox, *, callbacks: CoreCallbacks) -> None:
        self._me = me
        self._link = link
        self._outbox = outbox
        self._rows: dict[Key, SentRow] = {}
        self._callbacks = callbacks

    def owe(self, row: SentRow, now: Now) -> list[Action]:
        """`row` is recorded with what it owes; tell it."""
        if row.to_host == self._me.host:
            return [*self._callbacks.local_abandon(row, now), *self._outbox.paid(row, now)]
        self._rows[row.key] = row
        return self._tell(row, now)

    def session_opened(self, now: Now) -> list[Action]:
        return [action for row in list(self._rows.values()) for action in self._tell(row, now)]

    def verdict(self, purpose: ForAbandon, verdict: str, now: Now) -> list[Action]:
        """The notice was confirmed, or is told again in the next session."""
        row = self._rows.pop(purpose.key, None) if verdict == "confirmed" else None
        return self._outbox.paid(row, now) if row else []

    def _tell(self, row: SentRow, now: Now) -> list[Action]:
        key = row.key
        if row.expires_at <= now.wall:
            del self._rows[key]
            return self._outbox.paid(row, now)
        if not self._link.is_open:
            return []
        envelope = control(self._me, Kind.ABANDONED, row.to_host, trace_id=row.trace_id, now=now, re=row.msg_id)
        told = TurnNotice(gid=row.gid, reason=row.reason, at=row.at)
        envelope = msgspec.structs.replace(envelope, turn_id=TurnId(row.turn_id))
        return [self._link.publish(ForAbandon(key), envelope, told.to_bytes())]
