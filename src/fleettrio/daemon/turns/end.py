"""Report the end of an agent's turn, or its outage, to the core. A client's error text is sanitised here."""

import msgspec

from fleettrio.core.model.events import Event, OutageSeen, TurnEnded
from fleettrio.core.model.outage import MAX_TEXT, Outage
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.ids import Gid
from fleettrio.transports.text.credentials import mask_credentials
from fleettrio.transports.text.sanitise import error_line, one_line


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
    """Report a turn's end, and `then` in the same batch."""
    await report_end(turn_ended(gid, output, how, executor, turn, problem, outage), executor, *then)


async def report_end(end: TurnEnded, executor: Executor, *then: Event) -> None:
    """Store a long answer before the reply that refers to it."""
    for data in executor.gateway.answer_files(end.gid, end.turn, end.final_output) if end.final_output else ():
        await executor.files.keep(data)
    await executor.handle(end, *then)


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
    ids = tuple(executor.new_msg_id() for _ in range(count))
    return TurnEnded(gid, output, how, ids, turn, problem and _line(problem), outage and _sanitised(outage))


def outage_seen(gid: Gid, outage: Outage) -> OutageSeen:
    """Return the event for an error after which the client tries again within its turn."""
    return OutageSeen(gid, _sanitised(outage))


def _sanitised(outage: Outage) -> Outage:
    return msgspec.structs.replace(outage, text=_line(outage.text))


def _line(text: str) -> str:
    """Mask before the final cut, which could leave the start of a key that no longer looks like one."""
    return one_line(mask_credentials(error_line(text, 2 * MAX_TEXT)), MAX_TEXT)
