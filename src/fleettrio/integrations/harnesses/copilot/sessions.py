"""Read the events that Copilot CLI keeps for each session. No hook reports an interrupt or the final output."""

from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

import msgspec

from fleettrio._util.answers import OUTPUT_LIMIT, omission
from fleettrio._util.files import read_tail
from fleettrio.ids import WallMs
from fleettrio.integrations.harnesses.outages import classify
from fleettrio.integrations.harnesses.reports import TAIL_BYTES, AgentState, Prompt, Report, wall_of

_HISTORY_BYTES = 16 * TAIL_BYTES
"""A saved hook event may be followed by further turns."""
_RECENT_MS = 5_000
"""If the file is so much newer than its last error, a later turn may have been interrupted and deleted."""
_ENDS = ("abort", "session.error", "session.start", "session.resume", "session.shutdown")


class _HookInput(msgspec.Struct, frozen=True):
    timestamp: WallMs = WallMs(0)


class _Usage(msgspec.Struct, rename="camel", frozen=True):
    interaction_type: object = None
    finish_reason: object = None


class _Data(msgspec.Struct, rename="camel"):
    hook_type: str = ""
    input: _HookInput = _HookInput()
    content: object = None
    delivery: object = None
    source: object = None
    summary: object = None
    chunk_index: object = None
    usage: _Usage | None = None
    message: object = None
    error_type: object = None
    status_code: object = None


class _Event(msgspec.Struct):
    type: str
    timestamp: datetime
    data: _Data
    subagent: str | None = msgspec.field(name="agentId", default=None)


def current_state(path: Path, _session: str) -> Report | None:
    """Report that no turn is running, or that a dialog of the running turn was answered.

    An interrupt before the first output deletes the turn's events and leaves no trace but the file's time. So the
    session counts as idle up to that time, or up to the hook of a prompt that has yet to start its turn.
    """
    modified_at = WallMs(path.stat().st_mtime_ns // 1_000_000)  # before reading, so that it is not newer than the data
    answered_at = prompted_at = WallMs(0)
    for event in _events(read_tail(path, TAIL_BYTES)):
        step = (event.type, event.data.hook_type)
        if event.type == "permission.completed":
            answered_at = answered_at or wall_of(event.timestamp)
        elif event.type == "permission.requested" and not answered_at:
            return None
        elif event.subagent:  # it may outlive the turn, and so may its dialogs
            continue
        elif step == ("hook.start", "userPromptSubmitted"):
            prompted_at = prompted_at or event.data.input.timestamp
        elif event.type in _ENDS or step == ("hook.end", "agentStop"):
            if event.type == "session.error":
                is_recent = modified_at - wall_of(event.timestamp) < _RECENT_MS
                return _failure(event.data if is_recent else _Data(), event.timestamp, prompted_at or modified_at)
            return Report(AgentState.IDLE, prompted_at or modified_at)
        elif event.type in ("user.message", "assistant.turn_start"):
            return Report(AgentState.WORKING, answered_at) if answered_at else None
    return None


def _failure(error: _Data, written_at: datetime, at: WallMs) -> Report:
    text = str(error.message or "")
    status = error.status_code if isinstance(error.status_code, int) else 0
    outage = classify(text, code=str(error.error_type), status=status, written_at=written_at)
    return Report(AgentState.IDLE, at, how="error", problem=text, outage=outage)


def report_at_hook(transcript: str, stamp: int) -> Report | None:
    """Return the output of the turn up to the hook call at `stamp`, or None until that call is recorded."""
    before, found, _ = read_tail(transcript, _HISTORY_BYTES).rpartition(b'"timestamp":%d' % stamp)
    if not found:
        return None
    pieces: list[object] = []
    is_cut: list[bool] = []  # for each response, newest first; Copilot continues a cut one, but does not record it
    has_more = True
    for event in (event for event in _events(before) if not event.subagent):
        if event.type == "user.message" or (len(is_cut) > 1 and not has_more):
            break
        if event.type in ("assistant.message", "session.task_complete") and has_more:
            pieces.insert(0, event.data.content or event.data.summary)
            has_more = bool(event.data.chunk_index)  # a response can be split into several messages
        elif event.data.usage and event.data.usage.interaction_type == "conversation-agent":
            is_cut.append(event.data.usage.finish_reason == "length")
    output = "\n\n".join(piece for piece in pieces if piece and isinstance(piece, str))
    if output and any(is_cut[1:2]):
        output = omission("Copilot did not keep the beginning, which reached the token limit").lstrip() + output
    problem = OUTPUT_LIMIT if any(is_cut[:1]) else ""
    return Report(AgentState.IDLE, WallMs(stamp), how="done", output=output or None, problem=problem)


def prompts(transcript: bytes, until: float) -> Iterator[Prompt]:
    """Yield the prompts, newest first. One that Copilot has added itself names its source."""
    for event in _events(transcript):
        if event.type == "user.message" and not event.subagent and event.timestamp.timestamp() <= until:
            text = str(event.data.content) if event.data.source in (None, "user") else None
            yield Prompt(text, starts_turn=event.data.delivery != "steering")


def _events(data: bytes) -> Iterator[_Event]:
    """Yield each complete event, newest first."""
    for line in reversed(data.split(b"\n")):
        try:
            yield msgspec.json.decode(line, type=_Event)
        except ValueError, RecursionError, msgspec.DecodeError:
            continue
