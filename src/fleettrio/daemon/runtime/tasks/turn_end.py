"""Build the event that reports the end of an agent's turn to the core."""

from __future__ import annotations

from fleettrio.core.model.events import TurnEnded
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.ids import Gid

__all__ = ("turn_ended",)


def turn_ended(
    gid: Gid, output: bytes | None, how: str, executor: Executor, turn: str = "", problem: str = ""
) -> TurnEnded:
    """Return a `TurnEnded` with a new message id for each automatic reply that the final output may become."""
    count = executor.gateway.open_task_count(gid)
    return TurnEnded(gid, output, how, tuple(executor.new_msg_id() for _ in range(count)), turn, problem)
