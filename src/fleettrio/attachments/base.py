"""The error and the callback types of the package."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any, TypeAlias

import msgspec

from fleettrio.errors import FAILED, USAGE, FleetTrioError

__all__ = ("Call", "FileError", "Progress", "no_progress", "require_support")

Call: TypeAlias = Callable[[str, msgspec.Struct], Any]
"""Calls a socket method, always on the same connection, and returns the result type in `schema.METHODS`."""
Progress: TypeAlias = Callable[[int, int], object]
"""Receives the bytes done and the total. It may raise an exception to cancel the work."""


class FileError(FleetTrioError):
    """A file cannot be attached or saved. `reason` is a machine-readable code."""

    def __init__(self, message: str, *, reason: str, hint: str = "", exit_code: int = USAGE) -> None:
        super().__init__(message, hint=hint)
        self.reason = reason
        self.exit_code = exit_code


def no_progress(done: int, total: int) -> None:
    """Ignore a progress report."""


@contextlib.contextmanager
def require_support() -> Iterator[None]:
    """Explain the error of a daemon that was started before an upgrade, and lacks the methods for attachments."""
    try:
        yield
    except FleetTrioError as problem:
        if getattr(problem, "reason", "") != "no-such-method":
            raise
        text = "the running daemon is older than this program, and does not support this use of attachments"
        raise FileError(text, reason="daemon-outdated", hint="run `fleettrio restart`", exit_code=FAILED) from None
