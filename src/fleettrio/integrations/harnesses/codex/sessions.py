"""Read the rollout that Codex keeps for each session. It records an API error, after which no hook runs."""

import math
from datetime import datetime
from pathlib import Path

import msgspec

from fleettrio._util.files import read_tail
from fleettrio.core.model.outage import Outage
from fleettrio.integrations.harnesses.codex.answers import with_partial_answers
from fleettrio.integrations.harnesses.outages import classify
from fleettrio.integrations.harnesses.reports import TAIL_BYTES, AgentState, Report, wall_of


class _Payload(msgspec.Struct):
    type: str
    turn_id: str
    last_agent_message: str | None = None
    error: object = None


class _RolloutLine(msgspec.Struct):
    timestamp: datetime
    payload: _Payload


class _Window(msgspec.Struct):
    used_percent: float = 0.0
    resets_at: int | None = None


class _RateLimits(msgspec.Struct):
    primary: _Window | None = None
    secondary: _Window | None = None


class _TokenCount(msgspec.Struct):
    rate_limits: _RateLimits


class _TokenCountLine(msgspec.Struct):
    payload: _TokenCount


def last_turn(path: Path, _session: str) -> Report | None:
    """Report the last turn if it has ended."""
    data = read_tail(path, TAIL_BYTES)
    at = max(data.rfind(b'"type":"%s"' % kind) for kind in (b"task_started", b"task_complete", b"turn_aborted"))
    if at < 0:
        return None
    line = msgspec.json.decode(_line_at(data, at), type=_RolloutLine)
    turn = line.payload
    if turn.type == "task_started":
        return None
    is_complete = turn.last_agent_message is not None and not turn.error
    how = "interrupt" if turn.type == "turn_aborted" else "done" if is_complete else "error"
    ended_at = wall_of(line.timestamp)
    problem, outage = _failure(turn.error, data[:at], line.timestamp) if turn.error else ("", None)
    output = turn.last_agent_message
    if output is not None:
        output = with_partial_answers(data, math.inf, output)
    return Report(AgentState.IDLE, ended_at, turn.turn_id, how, output, problem, outage)


def _failure(error: object, earlier: bytes, at: datetime) -> tuple[str, Outage | None]:
    """Return an error's text and outage. A usage limit and a lack of credit have the same code."""
    match error:
        case {"message": str(text), "codex_error_info": "usage_limit_exceeded" as code}:
            return text, classify(text, code=code, until_ms=_reset_ms(earlier, wall_of(at)), written_at=at)
        case {"message": str(text), "codex_error_info": str(code)}:
            return text, classify(text, code=code, written_at=at)
        case {"message": str(text), "codex_error_info": dict(info)}:
            statuses = (one.get("http_status_code") for one in info.values() if isinstance(one, dict))
            status = next((one for one in statuses if isinstance(one, int)), 0)
            return text, classify(text, status=status, written_at=at)
        case {"message": str(text)}:
            return text, classify(text, written_at=at)
    return "", None


def _reset_ms(data: bytes, now_ms: int) -> int:
    """Return the time at which the last exhausted limit is reset, or 0."""
    try:
        line = _line_at(data, data.rindex(b'"type":"token_count"'))
        limits = msgspec.json.decode(line, type=_TokenCountLine).payload.rate_limits
    except ValueError, msgspec.DecodeError:
        return 0
    spent = (window for window in (limits.primary, limits.secondary) if window and window.used_percent >= 100)
    reset_ms = 1_000 * max((window.resets_at or 0 for window in spent), default=0)
    return reset_ms if reset_ms > now_ms else 0


def _line_at(data: bytes, at: int) -> bytes:
    return data[data.rfind(b"\n", 0, at) + 1 :].partition(b"\n")[0]
