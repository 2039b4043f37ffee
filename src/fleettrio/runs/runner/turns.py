"""Wait for the end of an agent's turn, apply the run's timeouts, and store what the agent reports meanwhile."""

import time
from collections.abc import Callable
from dataclasses import dataclass

from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model import states
from fleettrio.runs.model.records import Task
from fleettrio.runs.runner.agents import Agent, Progress
from fleettrio.runs.runner.availability import Availability, Obstacle
from fleettrio.runs.runner.journals import collect, note_refusals
from fleettrio.schema.runs import RunOptions

POLL_S = 1.0
_RECORD_S = 30.0
"""The interval at which an attempt's elapsed time is stored."""
_BRIEF_S = 120.0
"""A task does not move, and so start again, for an outage that is shorter."""


@dataclass
class Turn:
    """An agent's work on one prompt."""

    agent: Agent
    store: RunStore
    options: RunOptions
    availability: Availability
    mask: Callable[[str], str]
    """Hides the run's secrets in a text."""
    watch_disk: Callable[[Task], str]
    """Returns a description if the agent has filled the disk."""

    def wait(self, task: Task, msg_id: str) -> Progress:
        """Wait for an answer or a failure. Time counts only while this process runs and the model can be used."""
        worked_s = task.attempt.worked_s
        idle_s = 0.0
        outage_s = 0.0
        active_at = 0
        had_overage = self.store.run().extra.overage
        while True:
            started = time.monotonic()
            progress = self.agent.poll(msg_id, POLL_S)
            elapsed_s = time.monotonic() - started
            outage_s = outage_s + elapsed_s if progress.outage else 0.0
            worked_s += 0.0 if progress.outage else elapsed_s
            idle_s = 0.0 if progress.outage or progress.active_at > active_at else idle_s + elapsed_s
            active_at = max(active_at, progress.active_at)
            obstacle = Obstacle(progress.outage, progress.detail) if progress.outage else None
            self.availability.report(task.attempt.agent, obstacle)
            if detail := self.watch_disk(task):
                return Progress(failure="filled-disk", detail=detail)
            collect(self.store, task, self.mask)
            task = self._record(task.n, progress, worked_s)
            if progress.answer is not None or progress.failure:
                return progress
            if progress.outage == "usage-limit" and not had_overage and self.store.run().extra.overage:
                return Progress(failure=progress.outage, detail=progress.detail)  # only a new agent gets that right
            endings = {
                "cancelled": task.is_cancelled,
                "task-timeout": worked_s > self.options.task_timeout_s,
                "idle-timeout" if progress.is_delivered else "agent-start": idle_s > self.options.idle_timeout_s,
                progress.outage: _is_lasting(progress, outage_s) and self.availability.has_free_agent(),
            }
            if ending := next((name for name, applies in endings.items() if applies), ""):
                return Progress(failure=ending, detail=progress.detail, until=progress.until)

    def _record(self, n: int, progress: Progress, worked_s: float) -> Task:
        task = self.store.task(n)
        reason = progress.outage or "answer"
        was_refused = bool(progress.denied or progress.questions)
        interval_s = _RECORD_S if progress.answer is None and not progress.failure else POLL_S
        if was_refused or task.reason != reason or worked_s > task.attempt.worked_s + interval_s:
            with self.store.editing(n) as task:
                task.reason = reason
                note_refusals(task, [*map(self.mask, progress.denied)], [*map(self.mask, progress.questions)])
                task.attempt.worked_s = worked_s
        return task


def _is_lasting(progress: Progress, outage_s: float) -> bool:
    """Return whether an outage is worth starting again with another agent."""
    if progress.outage not in states.OUTAGES:
        return False
    if progress.until:
        return outage_s + progress.until / 1_000 - time.time() > _BRIEF_S
    return progress.outage != "overloaded" or outage_s > _BRIEF_S
