"""Move a pack between this process and another host, one host call at a time.

Host calls share their connection with heartbeats, so a piece is sized to take about a second. Every call is safe to
repeat, which lets a transfer outlast a lost link.
"""

import time
from collections.abc import Callable
from typing import Any

import msgspec

from fleettrio._util.transfers import Call, Progress
from fleettrio.errors import NO_BROKER, FleetTrioError

PATIENCE_S = 120.0
_PAUSE_S, _PIECE_S = 0.5, 1.0
_FIRST_PIECE = 16 * 1024


def is_transient(error: FleetTrioError) -> bool:
    """Return whether the other host could not be reached, or has not finished."""
    return error.exit_code == NO_BROKER or getattr(error, "reason", "") == "busy"


def persist(call: Call, method: str, params: msgspec.Struct) -> Any:
    """Make a call, and repeat it for `PATIENCE_S` while the other host cannot be reached or has not finished."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            return call(method, params)
        except FleetTrioError as error:
            if not is_transient(error) or time.monotonic() > deadline:
                raise
        time.sleep(_PAUSE_S)


def in_pieces(size: int, largest: int, move: Callable[[int, int], int], progress: Progress) -> None:
    """Call `move` with an offset and a length until it has moved `size` bytes."""
    offset, piece = 0, _FIRST_PIECE
    while offset < size:
        started = time.monotonic()
        offset += move(offset, piece := min(piece, largest))
        piece = piece * 2 if time.monotonic() - started < _PIECE_S else max(piece // 2, _FIRST_PIECE)
        progress(offset, size)
