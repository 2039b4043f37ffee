"""Resend the messages that were on their way to the broker when a session ended.

Rules:
1. Such a message is `outcome-unknown`, whether it was unconfirmed or still waited in its lane.
2. The next session sends these messages as it opens, in their order. Recipients drop the duplicates.
3. A message that has expired, was cancelled or has any other state by then, such as `failed`, is not sent.
4. A message is written to the broker twice at most, because it may be what ends the sessions.
5. This lasts only as long as the process. If that is stopping, a message that was never written fails.
"""

from collections.abc import Callable

import msgspec

from fleettrio.core.fleet.link import BrokerLink, ForSent
from fleettrio.core.fleet.links import Links
from fleettrio.core.model.actions import Action
from fleettrio.core.model.kinds import RETRYABLE_KINDS
from fleettrio.core.model.rows import Key, SentRow, SentState
from fleettrio.core.state.outbox import Outbox
from fleettrio.ids import Now
from fleettrio.wire.envelope import Kind, decode_envelope

_KINDS = RETRYABLE_KINDS | {Kind.COORD}
"""A question, or a request to spawn, stop or pause, is left to its caller, who may not want it any more."""


class InterruptedSends:
    """Keeps the interrupted publishes of one broker link for its next session."""

    def __init__(self, link: BrokerLink, links: Links, outbox: Outbox, *, is_in_backlog: Callable[[Key], bool]) -> None:
        self._link = link
        self._links = links
        self._outbox = outbox
        self._is_in_backlog = is_in_backlog
        self._kept: dict[int, ForSent] = {}
        """By publish id, which is the order of sending."""
        self._keys: set[Key] = set()
        self._is_leaving = False

    def will_resend(self, key: Key) -> bool:
        """Return whether a message is waiting for the next session."""
        return key in self._keys and not self._link.is_open

    def leaving(self) -> None:
        """Record that no further session will open."""
        self._is_leaving = True

    def keep_waiting(self, publish_id: int, purpose: ForSent) -> bool:
        """Keep a stored message that its lane has not written. Return False if it is not kept."""
        if self._is_leaving or not all(map(self._is_ours, purpose.keys)):
            return False
        self._kept[publish_id] = purpose
        self._keys.update(purpose.keys)
        return True

    def keep_unconfirmed(self, publish_id: int, purpose: ForSent) -> None:
        """Keep a message that was written and will get no confirm."""
        if not purpose.was_written:
            self.keep_waiting(publish_id, msgspec.structs.replace(purpose, was_written=True))

    def _is_ours(self, key: Key) -> bool:
        row = self._outbox.rows.get(key)
        if row is None or row.kind not in _KINDS:
            return False
        return not (row.pool or self._is_in_backlog(key))  # these have their own resends

    def session_opened(self, now: Now) -> list[Action]:
        """Publish the kept messages."""
        kept, self._kept, self._keys = self._kept, {}, set()
        self._is_leaving = False
        return [action for _, purpose in sorted(kept.items()) for action in self._resend(purpose, now)]

    def _resend(self, purpose: ForSent, now: Now) -> list[Action]:
        if not all(map(self._is_ours, purpose.keys)):
            return []
        rows = [self._outbox.rows[key] for key in purpose.keys]
        if not all(self._is_wanted(row, now) for row in rows):
            return []
        reopened = tuple(self._outbox.reopen(row, now) for row in rows)
        for row in reopened:
            self._outbox.accept(row, now)
        return [self._link.publish_for(purpose, reopened, decode_envelope(rows[0].header), is_resend=True)]

    def _is_wanted(self, row: SentRow, now: Now) -> bool:
        if row.state is not SentState.OUTCOME_UNKNOWN:
            return False
        if row.recalling or row.expires_at <= now.wall:
            return False
        return self._links.link_for(row.to_host, row.kind) is self._link  # its host may be revoked or bridged by now
