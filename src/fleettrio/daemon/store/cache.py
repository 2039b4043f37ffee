"""Cache recent writes, so that most body reads and duplicate checks need no query.

Invariants:
1. Bodies are immutable, so a cached body is always current. Most are read just after they are written, and are
   dropped once their message is delivered.
2. Message ids start with their creation time. If an id sorts after the greatest id found in the file and has not been
   submitted since, it has no row. This is exact regardless of clock skew. Any other id requires a query.
3. Both caches are bounded and evict the oldest entry first. Ids up to an evicted id then require a query.
4. Each idempotency key in the file sets one bit, which is never cleared. Only a key whose bit is set requires a query.
"""

import zlib
from collections import OrderedDict
from collections.abc import Iterable, Sequence

from fleettrio.core.model.actions import RecordInbox, RecordKey, StoreAction, StoreMessage
from fleettrio.core.model.rows import DELIVERED_STATES, Key
from fleettrio.daemon.store.tables import StoredMessage
from fleettrio.ids import MsgId

MAX_BODIES, MAX_BYTES = 8_192, 32 * 1024 * 1024
MAX_IDS = 8_192
MAX_KEYS = 65_536
"""Reading more idempotency keys than this would delay the first send too much, so they are all looked up instead."""
_KEY_BITS = 1 << 21


class UsedKeys:
    """A filter of the idempotency keys that any sender may have used."""

    def __init__(self) -> None:
        self._bits = bytearray(_KEY_BITS // 8)
        self._is_complete = False
        self.is_primed = False

    def prime(self, stored: Sequence[str]) -> None:
        """Add the first `MAX_KEYS` keys in the file."""
        self.is_primed = True
        for key in stored:
            self.add(key)
        self._is_complete = len(stored) < MAX_KEYS

    def add(self, key: str) -> None:
        byte, bit = _position(key)
        self._bits[byte] |= 1 << bit

    def may_have(self, key: str) -> bool:
        byte, bit = _position(key)
        return not self._is_complete or bool(self._bits[byte] >> bit & 1)


def _position(key: str) -> tuple[int, int]:
    return divmod(zlib.crc32(key.encode(errors="replace")) % _KEY_BITS, 8)


class WriteCache:
    """The bodies and keys of recently stored incoming messages."""

    def __init__(self) -> None:
        self._messages: OrderedDict[Key, StoreMessage] = OrderedDict()
        self._bytes = 0
        self.used_keys = UsedKeys()
        self._ids: OrderedDict[Key, None] = OrderedDict()
        self._bound = MsgId("")
        """Ids up to and including this one may be in the file."""
        self.is_primed = False
        """Whether the greatest id in the file has been read."""

    def prime(self, newest: MsgId) -> None:
        """Set the greatest id in the file, or "" if it has none. Writes cached before this call still count."""
        self._bound, self.is_primed = max(newest, self._bound), True

    def add(self, actions: Iterable[StoreAction]) -> None:
        """Cache the keys and bodies of a submitted transaction."""
        ids = self._ids
        for action in actions:
            if type(action) is RecordInbox:
                if action.before is None:  # otherwise the key is already cached or below the bound
                    ids[action.row.msg_id, action.row.gid] = None
                elif action.row.state in DELIVERED_STATES and (done := self._messages.pop(action.row.key, None)):
                    self._bytes -= done.row.size
            elif type(action) is StoreMessage:
                key = action.row.msg_id, action.row.gid
                ids[key] = None
                if replaced := self._messages.pop(key, None):
                    self._bytes -= replaced.row.size
                self._messages[key] = action
                self._bytes += action.row.size
            elif type(action) is RecordKey:
                self.used_keys.add(action.key)
        while len(ids) > MAX_IDS:
            (msg_id, _), _ = ids.popitem(last=False)
            self._bound = max(msg_id, self._bound)
        while self._bytes > MAX_BYTES or len(self._messages) > MAX_BODIES:
            _, oldest = self._messages.popitem(last=False)
            self._bytes -= oldest.row.size

    def is_new(self, key: Key) -> bool:
        """Return True only if it is certain that no row has this key."""
        return self.is_primed and key[0] > self._bound and key not in self._ids

    def messages(self, keys: Sequence[Key]) -> list[StoredMessage] | None:
        """Return the messages in the order of `keys`, or None if any of them is not cached."""
        found = [self._messages.get(key) for key in keys]
        return [StoredMessage(c.header, c.sig, c.proof, c.body) for c in found if c] if all(found) else None

    def forget_messages(self) -> None:
        """Drop all cached bodies, because pruning may have deleted some of them from the file."""
        self._messages.clear()
        self._bytes = 0
