"""The steps that block, which an operation yields for the blocking or the async driver to perform.

A driver that is cancelled or interrupted closes the generator, so an operation's clean-up never yields.
"""

import contextlib
import functools
import selectors
import socket
import threading
import time
from collections.abc import Callable, Generator
from typing import Any, NamedTuple, Protocol


class Semaphore(Protocol):
    """The driver's own type of semaphore. Only the driver acquires it."""

    def release(self) -> None: ...


class Ready(NamedTuple):
    """Wait until a socket is readable or writable. The result is false after `limit_s`, or if `woken_by` is first."""

    socket: socket.socket
    for_writing: bool
    limit_s: float
    woken_by: socket.socket | None = None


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


class Offload(NamedTuple):
    """Call a function that blocks. The async driver uses a worker thread, and calls `stop` to make it return early."""

    function: Callable[[], object]
    stop: Callable[[], object]


type Effect = Ready | Acquire | Sleep | Invoke | Offload
type Operation[T] = Generator[Effect, bool, T]


def _perform(effect: Effect) -> bool:
    match effect:
        case Ready(socket, for_writing, limit_s, woken_by):
            with selectors.PollSelector() as selector:
                selector.register(socket, selectors.EVENT_WRITE if for_writing else selectors.EVENT_READ)
                if woken_by:
                    selector.register(woken_by, selectors.EVENT_READ)
                return any(key.fileobj is socket for key, _ in selector.select(limit_s))
        case Acquire(semaphore, limit_s):
            return bool(semaphore.acquire(timeout=min(limit_s, threading.TIMEOUT_MAX)))
        case Sleep(seconds):
            time.sleep(seconds)
        case Invoke(function, argument):
            function(argument)
        case Offload(work):
            work()
    return True


def run[T](operation: Operation[T]) -> T:
    """Perform an operation's effects in this thread, and return its result."""
    with contextlib.closing(operation):
        step: Callable[[], Effect] = operation.__next__
        while True:
            try:
                effect = step()
            except StopIteration as end:
                result: T = end.value
                return result
            step = functools.partial(operation.send, _perform(effect))
