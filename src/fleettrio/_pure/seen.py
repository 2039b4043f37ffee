"""A bounded set of recently seen ids."""

from collections import OrderedDict
from collections.abc import Sequence


class SeenSet:
    """A set of at most `capacity` 16-byte ids that evicts the oldest id first."""

    __slots__ = ("_ids", "capacity")

    def __init__(self, capacity: int) -> None:
        if not 1 <= capacity <= 1 << 28:
            raise ValueError("capacity must be between 1 and 2**28")
        self.capacity = capacity
        self._ids: OrderedDict[bytes, None] = OrderedDict()

    def add(self, key: bytes) -> bool:
        """Add `key` and return whether it was new. Adding a key again does not delay its eviction."""
        if len(key) != 16:
            raise ValueError("an id must be 16 bytes")
        if key in self._ids:
            return False
        if len(self._ids) == self.capacity:
            self._ids.popitem(last=False)
        self._ids[key] = None
        return True

    def add_many(self, keys: Sequence[bytes]) -> list[bool]:
        """Add each key in order and return whether each was new."""
        return [self.add(key) for key in keys]

    def __contains__(self, key: object) -> bool:
        return key in self._ids

    def __len__(self) -> int:
        return len(self._ids)
