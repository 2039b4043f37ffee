"""Look up ledger and outbox rows, loading them from the store if they are not in memory.

Other events may be handled between `Load` and `Loaded`. That is safe because the callback receives the rows as they are
when the load completes.
"""

from collections.abc import Callable, Sequence

import msgspec

from fleettrio.core.model.actions import Action, Load
from fleettrio.core.model.events import Loaded
from fleettrio.core.model.handlers import Handlers
from fleettrio.core.model.rows import InboxRow, Key, SentRow
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.outbox import Outbox
from fleettrio.ids import Now, TraceId
from fleettrio.wire.kinds import Kind

LoadCallback = Callable[[Sequence[InboxRow | None], Sequence[SentRow | None], Now], list[Action]]
Replies = dict[Key, dict[Key, tuple[SentRow, bytes | None]]]
"""For each received message, the replies to it by their keys. A body is None unless it is in the store."""
BodyCallback = Callable[[bytes | None, Now], list[Action]]
RepliesCallback = Callable[[Sequence[InboxRow | None], Replies, Now], list[Action]]


class _RepliesLookup(msgspec.Struct, frozen=True):
    inbox: tuple[Key, ...]
    then: RepliesCallback


class _BodyLookup(msgspec.Struct, frozen=True):
    then: BodyCallback


class _Lookup(msgspec.Struct, frozen=True):
    """The keys of a pending lookup and the callback that awaits their rows."""

    inbox: tuple[Key, ...]
    sent: tuple[Key, ...]
    then: LoadCallback


class RowLoader:
    """Runs a callback once the rows that it needs are available."""

    def __init__(self, ledger: Ledger, outbox: Outbox) -> None:
        self._ledger = ledger
        self._outbox = outbox
        self._pending: dict[int, _Lookup | _RepliesLookup | _BodyLookup] = {}
        self._next_id = 1
        self.handlers: Handlers = {Loaded: self.loaded}

    def look_up(self, inbox: Sequence[Key], sent: Sequence[Key], then: LoadCallback, now: Now) -> list[Action]:
        """Call `then(inbox_rows, sent_rows, now)`: immediately if all rows are in memory, otherwise after a `Load`."""
        inbox_rows = [self._ledger.get(key) for key in inbox]
        sent_rows = [self._outbox.get(key) for key in sent]
        missing_inbox = tuple(key for key, row in zip(inbox, inbox_rows, strict=True) if row is None)
        missing_sent = tuple(key for key, row in zip(sent, sent_rows, strict=True) if row is None)
        if not missing_inbox and not missing_sent:
            return then(inbox_rows, sent_rows, now)
        return [Load(self._register(_Lookup(tuple(inbox), tuple(sent), then)), missing_inbox, missing_sent)]

    def look_up_replies(self, inbox: Sequence[Key], traces: Sequence[TraceId], then: RepliesCallback) -> list[Action]:
        """Call `then(inbox_rows, replies, now)` after a `Load`. The messages belong to `traces`."""
        return [Load(self._register(_RepliesLookup(tuple(inbox), then)), tuple(inbox), (), tuple(traces))]

    def look_up_body(self, row: SentRow, then: BodyCallback) -> list[Action]:
        """Call `then(body, now)` after a `Load`. The body of a sent message is None unless it was kept."""
        return [Load(self._register(_BodyLookup(then)), (), (), body_of=row)]

    def _register(self, lookup: _Lookup | _RepliesLookup | _BodyLookup) -> int:
        load_id = self._next_id
        self._next_id += 1
        self._pending[load_id] = lookup
        return load_id

    def loaded(self, event: Loaded, now: Now) -> list[Action]:
        """Complete a lookup. Rows in memory take precedence, because they may have changed during the read."""
        lookup = self._pending.pop(event.load_id, None)
        if lookup is None:
            return []
        if isinstance(lookup, _BodyLookup):
            return lookup.then(event.body, now)
        from_store = {row.key: row for row in event.inbox if row is not None}
        inbox = [self._ledger.get(key) or from_store.get(key) for key in lookup.inbox]
        if isinstance(lookup, _RepliesLookup):
            return lookup.then(inbox, self._replies(event), now)
        sent_from_store = {row.key: row for row in event.sent if row is not None}
        sent = [self._outbox.get(key) or sent_from_store.get(key) for key in lookup.sent]
        return lookup.then(inbox, sent, now)

    def _replies(self, event: Loaded) -> Replies:
        """Include the open replies in memory, which may have been sent during the read."""
        replies: Replies = {}
        in_memory = ((row, None) for row in self._outbox.rows.values() if row.kind == Kind.REPLY)
        for row, body in (*in_memory, *event.replies):
            if row.re:
                replies.setdefault((row.re, row.sender), {})[row.key] = self._outbox.get(row.key) or row, body
        return replies

    def load_failed(self, load_id: int) -> None:
        """Drop a lookup that the store could not serve. The originator of the request is expected to repeat it."""
        self._pending.pop(load_id, None)
