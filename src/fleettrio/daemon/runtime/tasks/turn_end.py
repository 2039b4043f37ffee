"""Report the end of an agent's turn to the core."""

from __future__ import annotations

from fleettrio.core.model.events import Event, TurnEnded
from fleettrio.core.model.outage import Outage
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.ids import Gid

__all__ = ("end_turn", "turn_ended")


async def end_turn(
    gid: Gid,
    output: bytes | None,
    how: str,
    executor: Executor,
    turn: str = "",
    problem: str = "",
    *then: Event,
    outage: Outage | None = None,
) -> None:
    """Report a turn's end, and `then` in the same batch. A long answer is stored before the reply that refers to it."""
    for data in executor.gateway.answer_files(gid, turn, output) if output else ():
        await executor.files.keep(data)
    await executor.handle(turn_ended(gid, output, how, executor, turn, problem, outage), *then)


def turn_ended(
    gid: Gid,
    output: bytes | None,
    how: str,
    executor: Executor,
    turn: str = "",
    problem: str = "",
    outage: Outage | None = None,
) -> TurnEnded:
    """Return a `TurnEnded` with a new message id for each automatic reply that the final output may become."""
    count = executor.gateway.open_task_count(gid)
    return TurnEnded(gid, output, how, tuple(executor.new_msg_id() for _ in range(count)), turn, problem, outage)
