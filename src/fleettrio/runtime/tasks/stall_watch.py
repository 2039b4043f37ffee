"""The pulse: a tick every other second, by which the daemon notices that it was frozen, or asleep with its machine."""

from __future__ import annotations

import trio

from fleettrio.clock import StallDetector
from fleettrio.core.model.events import ProcessStalled
from fleettrio.observe import get_logger
from fleettrio.runtime.executor import Executor

__all__ = ("run_pulse",)

log = get_logger("pulse")


async def run_pulse(
    pulse: StallDetector, executor: Executor, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Tick until cancelled; cancellation loses nothing."""
    task_status.started()
    while True:
        await trio.sleep(StallDetector.EVERY_S)
        if found := pulse.tick():
            log.warning("stood still", seconds=round(found.seconds, 1), slept=round(found.slept, 1))
            await executor.handle(ProcessStalled(found.seconds, found.slept))
