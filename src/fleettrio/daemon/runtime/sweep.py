"""Drive the core's timers: sleep until the earliest deadline, then fire those that are due. Never polls."""

import trio

from fleettrio.core.model.events import FromCoordinator
from fleettrio.daemon.runtime.executor import Executor


async def run_sweep(executor: Executor, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
    """Fire timers until cancelled. Cancellation loses no deadline, because the core holds them all."""
    task_status.started()
    while True:
        await executor.wait_for_deadline()
        if executor.session is not None:
            await executor.handle(executor.session.activity())
        if executor.coordinator is not None:
            await executor.handle(FromCoordinator(executor.coordinator.activity()))
        await executor.expire()
