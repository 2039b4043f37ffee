"""Tick the stall detector, so that the daemon notices when it was frozen or the machine was suspended."""

import trio

from fleettrio._util.observe import get_logger
from fleettrio.core.model.events import ProcessStalled
from fleettrio.daemon.clock import StallDetector
from fleettrio.daemon.runtime.executor import Executor

log = get_logger("pulse")


async def watch_stalls(
    detector: StallDetector, executor: Executor, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Report each stall to the core, until cancelled. Safe to cancel."""
    task_status.started()
    while True:
        await trio.sleep(StallDetector.EVERY_S)
        if stall := detector.tick():
            log.warning("process stalled", seconds=round(stall.seconds, 1), slept=round(stall.slept, 1))
            await executor.handle(ProcessStalled(stall.seconds, stall.slept))
