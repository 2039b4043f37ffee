"""Idempotency keys: a request that repeats a sender's key returns the messages that the key first created.

Recent keys are cached in memory, because the first request may still be in flight and not yet stored. Reusing a key
with another body, other files or other recipients is a usage error and never returns the earlier messages.

A rerun moves a key from failed messages to new ones, which may have other recipients. The key is stored in the same
transaction as they are, and only the first of two concurrent reruns finds the messages that it means to replace.
"""

from collections import OrderedDict
from collections.abc import Collection, Iterable, Sequence

from fleettrio._accel import leaf_of
from fleettrio.core.fleet.roster import Roster, Target
from fleettrio.core.model.actions import Action, Fail, RecordKey
from fleettrio.core.model.calls import CallRegistry, SendCall
from fleettrio.core.model.kinds import LIVE_KINDS
from fleettrio.core.model.requests import (
    AnswerRequested,
    AskRequested,
    BroadcastRequested,
    CoordRequested,
    ReplyRequested,
    SendRequested,
)
from fleettrio.core.model.rows import Key, SentRow
from fleettrio.core.state.outbox import Outbox
from fleettrio.errors import USAGE
from fleettrio.ids import Gid, MsgId, short_id

_MAX_CACHED_KEYS = 1_024
"""Far more keys than can be in flight. Older keys are read from the store."""
_NEW_KEY = "use a new key for each new message"
_SAME_TEXT = "name those recipients to get that message's result; a new key would send the text again"

_Direct = SendRequested | ReplyRequested | AskRequested | AnswerRequested


class IdempotencyKeys:
    """Recognises repeated requests and conflicting reuse of a key."""

    def __init__(self, roster: Roster, outbox: Outbox, calls: CallRegistry) -> None:
        self._roster = roster
        self._outbox = outbox
        self._calls = calls
        self._cache: OrderedDict[tuple[Gid, str], dict[Key, SentRow]] = OrderedDict()

    def replay(self, event: _Direct, to: Sequence[str], re: MsgId | None = None) -> list[Action] | None:
        """Answer a request for a direct message whose key was used before. Return None if the key is new or absent."""
        rows = self._rows(event.sender, event.key, event.known)
        if rows and isinstance(event, SendRequested) and event.replaces is not None:
            return self._rerun(event, rows)
        return self._answer(event.call, rows, self._find_conflict(event, rows.values(), to, re)) if rows else None

    def replay_by_address(
        self, event: BroadcastRequested | CoordRequested | SendRequested, to: str
    ) -> list[Action] | None:
        """Like `replay`, but compare the address instead of the recipients, since group membership can change."""
        rows = self._rows(event.sender, event.key, event.known)
        if rows and isinstance(event, SendRequested) and event.replaces is not None:
            return self._rerun(event, rows)
        if not all(_has_content(row, event) for row in rows.values()):
            return [_conflict(event, "another message")]
        if any(to != (row.pool or row.to) for row in rows.values()):
            return [_conflict(event, f"other recipients ({_ids(rows.values())})", _SAME_TEXT)]
        return self._answer(event.call, rows, None) if rows else None

    def register(self, key: str, sender: Gid, rows: dict[Key, SentRow]) -> RecordKey | None:
        """Associate `key` with `rows` and return the action that stores it, or None if `key` is empty."""
        if not key:
            return None
        recorded = RecordKey(key, sender, tuple(dict.fromkeys(msg_id for msg_id, _ in rows)))
        self.remember(recorded, rows)
        return recorded

    def remember(self, keyed: RecordKey, rows: dict[Key, SentRow]) -> None:
        """Cache the rows of a key that may not be in the store yet."""
        self._cache[(keyed.sender, keyed.key)] = rows
        self._cache.move_to_end((keyed.sender, keyed.key))
        if len(self._cache) > _MAX_CACHED_KEYS:
            self._cache.popitem(last=False)

    def forget(self, message: Key) -> None:
        """Forget the keys of a message that could not be recorded."""
        for name in [name for name, rows in self._cache.items() if message in rows]:
            del self._cache[name]

    def clear(self) -> None:
        """Empty the cache after a failed transaction, so that only keys that reached the store count."""
        self._cache.clear()

    # --- internals

    def _rows(self, sender: Gid, key: str, stored: Sequence[SentRow]) -> dict[Key, SentRow]:
        """Return the key's rows, or none for a new or absent key.

        The cached rows of a message are never newer than `stored`, but the key may have moved since that was read.
        """
        cached = self._cache.get((sender, key), {})
        has_moved = cached and {msg_id for msg_id, _ in cached}.isdisjoint(row.msg_id for row in stored)
        return cached if has_moved else {row.key: row for row in stored}

    def _rerun(self, event: SendRequested, rows: dict[Key, SentRow]) -> list[Action] | None:
        """Return None if the key may move to this request. Otherwise answer with the messages that it has."""
        if not all(row.kind == event.kind and _has_content(row, event) for row in rows.values()):
            return [_conflict(event, "another message")]
        is_unchanged = tuple(map(self._outbox.latest, rows.values())) == event.replaces
        return None if is_unchanged else self._answer(event.call, rows, None)

    def _answer(self, call: int, rows: dict[Key, SentRow], conflict: Fail | None) -> list[Action]:
        """Fail the call with `conflict`, or make it wait for the publish results of the existing messages."""
        if conflict is not None:
            return [conflict]
        self._calls.add_send(SendCall(call, {row.key: row for row in map(self._outbox.latest, rows.values())}))
        return []

    def _find_conflict(
        self, event: _Direct, rows: Collection[SentRow], to: Iterable[str], re: MsgId | None
    ) -> Fail | None:
        """Return an error if the request differs from the messages that its key first created.

        Recipients that have since been removed no longer resolve, so they are left out of the comparison.
        """
        requested = {target.gid for address in to if isinstance(target := self._roster.resolve(address), Target)}
        original = {one.gid for row in rows if (one := self._roster.scheduled_for(row) if row.is_unassigned else row)}
        same_recipients = {gid for gid in original if self._roster.knows(gid)} <= requested <= original
        is_live = isinstance(event, AskRequested | AnswerRequested)
        same_text = all(
            _has_content(row, event) and row.re == re and (row.kind in LIVE_KINDS) == is_live for row in rows
        )
        if same_recipients and same_text:
            return None
        if same_text:
            return _conflict(event, f"other recipients ({_ids(rows)})", _SAME_TEXT)
        return _conflict(event, f"another message ({_ids(rows)})")


def _ids(rows: Iterable[SentRow]) -> str:
    return ", ".join(sorted({short_id(row.msg_id) for row in rows}))


def _has_content(row: SentRow, event: _Direct | BroadcastRequested | CoordRequested) -> bool:
    files = event.files if isinstance(event, SendRequested | ReplyRequested) else None
    return leaf_of(row.header, event.body) == row.leaf and row.files == (files or b"")


def _conflict(event: _Direct | BroadcastRequested | CoordRequested, earlier_use: str, hint: str = _NEW_KEY) -> Fail:
    return Fail(event.call, USAGE, "key-conflict", f"key {event.key[:64]} was used for {earlier_use}", hint)
