"""The asyncio event loop on Python 3.11 to 3.13, provided by trio-asyncio."""

from __future__ import annotations

import asyncio
import contextlib
import traceback
from collections.abc import AsyncIterator
from typing import Any

import trio
import trio_asyncio

__all__ = ("open_loop",)

_CALLBACKS_PER_TURN = 256
"""Maximum number of ready asyncio callbacks to run before yielding to other Trio tasks."""


class _DrainingLoop(trio_asyncio.TrioEventLoop):  # type: ignore[misc]
    """A loop that runs ready callbacks in batches. One callback per checkpoint is four times slower than asyncio."""

    async def _main_loop_one(self, no_wait: bool = False) -> None:
        await super()._main_loop_one(no_wait)
        with contextlib.suppress(trio.WouldBlock):
            for _ in range(_CALLBACKS_PER_TURN):
                await super()._main_loop_one(no_wait=True)

    async def synchronize(self) -> None:
        """Wait for the callbacks that an I/O handler scheduled. A read on the fast path schedules none."""
        if not self._q_recv.statistics().tasks_waiting_receive:
            await super().synchronize()

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        """Log an error that nobody handles, and raise it in Trio only if one of our own callbacks failed.

        trio-asyncio raises all of them, including those of the tasks that a closing connection abandons.
        """
        frames = traceback.walk_tb(getattr(context.get("exception"), "__traceback__", None))
        is_ours = any(frame.f_globals.get("__name__", "").startswith("fleettrio.") for frame, _ in frames)
        if is_ours and "future" not in context:
            super().default_exception_handler(context)
        else:
            asyncio.BaseEventLoop.default_exception_handler(self, context)


@contextlib.asynccontextmanager
async def open_loop() -> AsyncIterator[asyncio.AbstractEventLoop]:
    """Run an asyncio loop in Trio's thread, and shut it down on exit."""
    async with trio_asyncio.open_loop() as loop:
        loop.__class__ = _DrainingLoop  # open_loop() accepts no loop class; this changes only our instance
        yield loop
