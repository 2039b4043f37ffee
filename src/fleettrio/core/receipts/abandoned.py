"""Notify a recipient's host that the asker is no longer waiting for an answer (ABANDONED).

Invariants:
1. The question's outbox row keeps `owes` set until the broker confirms the notice. Until then, the notice is resent at
   the start of every session.
2. No notice is needed after `expiresAt`, because the other host has expired the question itself.
3. A local recipient is notified without a broker.
"""

import msgspec

from fleettrio.core.fleet.link import ForAbandon
from fleettrio.core.fleet.links import Links
from fleettrio.core.model.actions import Action
from fleettrio.core.model.envelopes import GatewayIdentity, control
from fleettrio.core.model.handlers import CoreCallbacks
from fleettrio.core.model.rows import Key, Owed, SentRow
from fleettrio.core.state.outbox import Outbox
from fleettrio.ids import HostId, Now, TurnId
from fleettrio.wire.bodies import TurnNotice
from fleettrio.wire.envelope import Kind


class AbandonNotifier:
    """Sends ABANDONED notices until the broker confirms them."""

    def __init__(self, me: GatewayIdentity, links: Links, outbox: Outbox, *, callbacks: CoreCallbacks) -> None:
        self._me = me
        self._links = links
        self._outbox = outbox
        self._pending: dict[Key, SentRow] = {}
        self._callbacks = callbacks

    def notify(self, row: SentRow, now: Now) -> list[Action]:
        """Send the notice for `row`, which has already been recorded with `owes` set."""
        if row.to_host == self._me.host:
            return [*self._callbacks.local_abandon(row, now), *self._outbox.set_owed(row, Owed.NOTHING, now)]
        self._pending[row.key] = row
        return self._send(row, now)

    def session_opened(self, now: Now) -> list[Action]:
        """Resend all unconfirmed notices."""
        return [action for row in list(self._pending.values()) for action in self._send(row, now)]

    def resend(self, host: HostId, now: Now) -> list[Action]:
        """Resend the unconfirmed notices for one host."""
        rows = [row for row in self._pending.values() if row.to_host == host]
        return [action for row in rows for action in self._send(row, now)]

    def on_publish_result(self, purpose: ForAbandon, result: str, now: Now) -> list[Action]:
        """Clear a pending notice if the broker confirmed it. Otherwise it is resent in the next session."""
        row = self._pending.pop(purpose.key, None) if result == "confirmed" else None
        return self._outbox.set_owed(row, Owed.NOTHING, now) if row else []

    def _send(self, row: SentRow, now: Now) -> list[Action]:
        key = row.key
        if row.expires_at <= now.wall:
            del self._pending[key]
            return self._outbox.set_owed(row, Owed.NOTHING, now)
        if not self._links.link_for(row.to_host, Kind.ABANDONED).is_open:
            return []
        envelope = control(self._me, Kind.ABANDONED, row.to_host, trace_id=row.trace_id, now=now, re=row.msg_id)
        body = TurnNotice(gid=row.gid, reason=row.reason, at=row.at)
        envelope = msgspec.structs.replace(envelope, turn_id=TurnId(row.turn_id))
        return [self._links.publish(ForAbandon(key), envelope, body.to_bytes())]
