"""Trigger presence heartbeats, with jitter so that hosts do not send them in lockstep."""

import random

import trio

from fleettrio.core.model.events import HeartbeatDue
from fleettrio.daemon.runtime.executor import Executor

JITTER = 0.1


async def run_heartbeat(
    executor: Executor, beat_s: float, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Trigger a heartbeat about every `beat_s` seconds until cancelled. One in progress is completed."""
    task_status.started()
    while True:
        await trio.sleep(beat_s * random.uniform(1 - JITTER, 1 + JITTER))  # noqa: S311 - not for secrets
        await executor.handle(HeartbeatDue())
