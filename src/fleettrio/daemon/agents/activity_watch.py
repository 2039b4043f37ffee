"""Sample the activity of local agents for `core.notify.activity`. Screens are not read: a spinner changes them too."""

import contextlib
from pathlib import Path
from typing import Protocol, runtime_checkable

import trio

from fleettrio.core.notify.activity import ActivityCheckDue, ActivitySampled
from fleettrio.core.notify.stalls import StallCheckDue
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.ids import Gid, WallMs
from fleettrio.integrations.activity import last_in_stream, last_in_transcript

CHECK_S = 30.0
READ_S = 2.0
_READERS = trio.CapacityLimiter(4)


@runtime_checkable
class _WritesOutput(Protocol):
    def output_files(self) -> list[Path]:
        """Return the files to which the agent's program writes its work."""


async def watch_activity(executor: Executor) -> None:
    """Look for tasks that are stalled or wait for an inactive agent, until cancelled. An idle host gets no event."""
    gateway = executor.gateway
    while True:
        await trio.sleep(CHECK_S)
        busy = [gid for gid in gateway.roster.entities if gateway.activity.oldest_task(gid)]
        for gid in busy:
            with isolated("activity", gid):
                await sample_activity(gid, executor)
        if busy or gateway.roster.inactive.since:
            await executor.handle(ActivityCheckDue())
        if gateway.components.stalls.needs_check(executor.clock.now()):
            await executor.handle(StallCheckDue())


async def sample_activity(gid: Gid, executor: Executor) -> None:
    """Report the agent's latest sign of activity, if there is one."""
    worker = executor.workers.get(gid)
    transport: object = worker.transport if worker else None
    files = transport.output_files() if isinstance(transport, _WritesOutput) else []
    hook_at, transcript = executor.agent_states.activity(gid)

    def read() -> ActivitySampled:
        if files:
            return _sample_output(gid, files)
        at = WallMs(max(hook_at, last_in_transcript(transcript)))
        return ActivitySampled(gid, at, at)

    sample = ActivitySampled(gid, hook_at, hook_at)
    if files or transcript:
        with trio.move_on_after(READ_S):
            sample = await trio.to_thread.run_sync(read, abandon_on_cancel=True, limiter=_READERS)
    if sample.at:
        await executor.handle(sample)


def _sample_output(gid: Gid, files: list[Path]) -> ActivitySampled:
    """Date the last activity by its file, since lines have no times. Its offset shows whether it is new."""
    at = 0
    mark = 0
    for file in files:
        with contextlib.suppress(OSError):
            if offset := last_in_stream(file):
                at = max(at, file.stat().st_mtime_ns // 1_000_000)
                mark += offset
    return ActivitySampled(gid, WallMs(at), mark)
