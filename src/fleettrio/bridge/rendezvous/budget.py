"""Bound the memory for the bodies that the rendezvous is receiving or sending."""

import contextlib
from collections.abc import Iterator

from fleettrio.bridge.rendezvous.protocol import MAX_BODY_BYTES

_TOTAL_BYTES = 4 * MAX_BODY_BYTES
_RESERVE_BYTES = 16 * 1024**2
_SMALL_BYTES = 1024**2


class Busy(Exception):
    """A body does not fit into the budget now."""


class Budget:
    """The bytes in flight in one direction. Small bodies have a reserve, so that slow large ones cannot block them."""

    def __init__(self) -> None:
        self._used = 0

    @property
    def room(self) -> int:
        """The size of the largest body that fits."""
        free = _TOTAL_BYTES - self._used
        return max(free, min(free + _RESERVE_BYTES, _SMALL_BYTES))

    @contextlib.contextmanager
    def hold(self, size: int) -> Iterator[None]:
        """Count `size` bytes during the block, or raise `Busy`."""
        if size > self.room:
            raise Busy
        self._used += size
        try:
            yield
        finally:
            self._used -= size
