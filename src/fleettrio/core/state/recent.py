"""A cache of recently finished rows.

A store read that runs in another task may return a row that is older than the core's latest change. Every lookup
therefore checks this cache first.
"""

from collections import OrderedDict

Key = tuple[str, str]

DEFAULT_CAPACITY = 2_048
"""Far more rows than can finish during one store read."""


class Recent[Row]:
    """A bounded mapping that evicts the least recently written row."""

    def __init__(self, capacity: int = DEFAULT_CAPACITY) -> None:
        self._rows: OrderedDict[Key, Row] = OrderedDict()
        self._capacity = capacity

    def __len__(self) -> int:
        return len(self._rows)

    def get(self, key: Key) -> Row | None:
        return self._rows.get(key)

    def put(self, key: Key, row: Row) -> None:
        self._rows[key] = row
        self._rows.move_to_end(key)
        if len(self._rows) > self._capacity:
            self._rows.popitem(last=False)

    def drop(self, key: Key) -> None:
        self._rows.pop(key, None)
