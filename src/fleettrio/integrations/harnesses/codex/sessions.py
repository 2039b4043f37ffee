"""Read the rollout that Codex keeps for each session. It records an API error, after which no hook runs."""

from __future__ import annotations

from datetime import datetime
from pathlib import Path

import msgspec

from fleettrio._util.files import read_tail
from fleettrio.integrations.harnesses.reports import TAIL_BYTES, AgentState, Report, wall_of

__all__ = ("last_turn",)


class _Payload(msgspec.Struct):
    type: str
    turn_id: str
    last_agent_message: str | None = None
    error: object = None


class _RolloutLine(msgspec.Struct):
    timestamp: datetime
    payload: _Payload


def last_turn(path: Path, _session: str) -> Report | None:
    """Report the last turn if it has ended."""
    data = read_tail(path, TAIL_BYTES)
    at = max(data.rfind(b'"type":"%s"' % kind) for kind in (b"task_started", b"task_complete", b"turn_aborted"))
    if at < 0:
        return None
    line = msgspec.json.decode(data[data.rfind(b"\n", 0, at) + 1 :].partition(b"\n")[0], type=_RolloutLine)
    turn = line.payload
    if turn.type == "task_started":
        return None
    is_complete = turn.last_agent_message is not None and not turn.error
    how = "interrupt" if turn.type == "turn_aborted" else "done" if is_complete else "error"
    return Report(AgentState.IDLE, wall_of(line.timestamp), turn.turn_id, how, turn.last_agent_message)
