"""The error and the callback types of moving files and packs through the daemon."""

from collections.abc import Callable
from typing import Any

import msgspec

from fleettrio.errors import USAGE, FleetTrioError

type Call = Callable[[str, msgspec.Struct], Any]
"""Calls a socket method, always on the same connection, and returns the result type in `schema.METHODS`."""
type Progress = Callable[[int, int], object]
"""Receives the bytes done and the total. It may raise an exception to cancel the work."""


class FileError(FleetTrioError):
    """A file cannot be attached or saved. `reason` is a machine-readable code."""

    def __init__(self, message: str, *, reason: str, hint: str = "", exit_code: int = USAGE) -> None:
        super().__init__(message, hint=hint)
        self.reason = reason
        self.exit_code = exit_code


def no_progress(done: int, total: int) -> None:
    """Ignore a progress report."""
