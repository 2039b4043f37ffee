"""A standard asyncio event loop that a Trio task runs in steps. trio-asyncio does not support Python 3.14 or later.

The loop never blocks. When it has nothing to do it stops, and the Trio task waits in its place: for its selector (an
epoll or kqueue descriptor) to become readable, for its next timer, or for a Trio task to schedule a callback. So
asyncio callbacks and Trio tasks share one thread and may call each other directly.

No wake-up is lost, because the task waits only after an iteration that found no I/O and no ready callback. Work that
arrives after that poll either makes the selector readable (sockets and other threads) or cancels the wait (`call_soon`
and `call_at`).
"""

import asyncio
import contextlib
import math
import selectors
import traceback
from collections.abc import AsyncIterator, Callable
from typing import Any

import trio

_POLLS_PER_STEP = 8
"""Maximum number of loop iterations before yielding to other Trio tasks."""
_SHUTDOWN_S = 1.0


class _Selector(selectors.DefaultSelector):
    """A selector that never blocks. It tells `on_poll` for how many seconds the loop would have slept."""

    def __init__(self, on_poll: Callable[[float], None]) -> None:
        super().__init__()
        self._on_poll = on_poll

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        events = super().select(0)
        self._on_poll(0 if events else math.inf if timeout is None else timeout)
        return events


class _SteppedLoop(asyncio.SelectorEventLoop):
    """An event loop that works while a Trio task is in `run`."""

    def __init__(self, on_error: Callable[[BaseException], None]) -> None:
        self._on_error = on_error
        self._polls = 0
        self._sleep_s = 0.0
        self._wait = trio.CancelScope()
        self._poller = _Selector(self._on_poll)
        super().__init__(self._poller)

    def _on_poll(self, sleep_s: float) -> None:
        self._sleep_s = sleep_s
        self._polls += 1
        if sleep_s or self._polls >= _POLLS_PER_STEP:
            self.stop()

    def call_soon(self, *args: Any, **kwargs: Any) -> asyncio.Handle:  # type: ignore[override]
        self._wake()
        return super().call_soon(*args, **kwargs)

    def call_at(self, *args: Any, **kwargs: Any) -> asyncio.TimerHandle:  # type: ignore[override]
        self._wake()
        return super().call_at(*args, **kwargs)

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        """Report the failure of one of our callbacks. Log others, such as those that a closing connection abandons."""
        frames = traceback.walk_tb(getattr(context.get("exception"), "__traceback__", None))
        is_ours = any(frame.f_globals.get("__name__", "").startswith("fleettrio.") for frame, _ in frames)
        if is_ours and "future" not in context:
            self._on_error(context["exception"])
        else:
            super().default_exception_handler(context)

    def _wake(self) -> None:
        if self._sleep_s:
            self._sleep_s = 0
            self._wait.cancel()

    @trio.lowlevel.enable_ki_protection  # Ctrl-C must leave the loop running, so that connections can close
    async def run(self, scope: trio.CancelScope) -> None:
        """Run the loop until `scope` is cancelled, then cancel its remaining tasks and close it."""
        try:
            with scope:
                while True:
                    self._step()
                    await self._wait_for_work()
            for task in asyncio.all_tasks(self):
                task.cancel()
            with trio.move_on_after(_SHUTDOWN_S, shield=True):
                self._step()
                while not self._sleep_s or asyncio.all_tasks(self):
                    await self._wait_for_work()
                    self._step()
        finally:
            self.close()

    def _step(self) -> None:
        self._polls = 0
        self.run_forever()

    async def _wait_for_work(self) -> None:
        if not self._sleep_s:
            await trio.lowlevel.checkpoint()
            return
        with trio.move_on_after(self._sleep_s) as self._wait:
            await trio.lowlevel.wait_readable(self._poller.fileno())


@contextlib.asynccontextmanager
async def open_loop() -> AsyncIterator[asyncio.AbstractEventLoop]:
    """Run an asyncio loop in Trio's thread, and shut it down on exit. An error in one of our callbacks is raised."""

    async def fail(error: BaseException) -> None:
        raise error

    async with trio.open_nursery() as nursery:
        # The shield keeps the loop running while cancelled sessions close their connections.
        loop, running = _SteppedLoop(lambda error: nursery.start_soon(fail, error)), trio.CancelScope(shield=True)
        nursery.start_soon(loop.run, running)
        try:
            yield loop
        finally:
            running.cancel()
