"""The end of a turn, as the core is told of it: with an id for each answer that its last words may become."""

from __future__ import annotations

from fleettrio.core.model.events import TurnEnded
from fleettrio.ids import Gid
from fleettrio.runtime.executor import Executor

__all__ = ("turn_ended",)


def turn_ended(gid: Gid, words: bytes | None, how: str, executor: Executor, turn: str = "") -> TurnEnded:
    """`words`, `how` and `turn` as in `core.model.events.TurnEnded`."""
    count = executor.gateway.open_task_count(gid)
    return TurnEnded(gid, words, how, tuple(executor.new_msg_id() for _ in range(count)), turn)
