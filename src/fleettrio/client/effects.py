"""The steps that block, which an operation yields for the blocking or the async driver to perform.

A driver that is cancelled or interrupted closes the generator, so an operation's clean-up never yields.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Generator
from typing import Any, NamedTuple, Protocol, TypeAlias, TypeVar

__all__ = ("Acquire", "Effect", "Invoke", "Operation", "Ready", "Semaphore", "Sleep")


class Semaphore(Protocol):
    """The driver's own type of semaphore. Only the driver acquires it."""

    def release(self) -> None: ...


class Ready(NamedTuple):
    """Wait until a socket is readable or writable. The result is false after `limit_s`."""

    socket: socket.socket
    for_writing: bool
    limit_s: float


class Acquire(NamedTuple):
    """Acquire a semaphore. The result is false after `limit_s`, which may be infinite."""

    semaphore: Any
    limit_s: float


class Sleep(NamedTuple):
    """Pause between two attempts."""

    seconds: float


class Invoke(NamedTuple):
    """Call a function of the user's. The async driver awaits it."""

    function: Callable[[Any], Any]
    argument: object


T = TypeVar("T")
Effect: TypeAlias = Ready | Acquire | Sleep | Invoke
Operation: TypeAlias = Generator[Effect, bool, T]
