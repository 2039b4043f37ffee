"""Read a session's state from the harness's own files, which record the ends of turns that run no hook.

Claude Code and Copilot CLI run no hook at an interrupt, and Codex none after an API error. All functions here block.
"""

from __future__ import annotations

import glob
import json
import os
import stat
from collections.abc import Iterable, Iterator
from datetime import datetime
from pathlib import Path

import msgspec

from fleettrio._util.answers import OUTPUT_LIMIT, omission
from fleettrio.ids import WallMs
from fleettrio.transports.base import AgentState

__all__ = ("InterruptWatch", "Report", "find_status_file", "read_report", "read_tail", "report_at_hook")

_LIMIT = 512 * 1024
_MARK = b'"[Request interrupted by user'
_MAX_MARK_BYTES = 100
"""Longer content only quotes the mark."""
_HISTORY_LIMIT = 16 * _LIMIT
"""A saved hook event may be followed by further turns."""
_COPILOT_ENDS = ("abort", "session.error", "session.start", "session.resume", "session.shutdown")
_STATES = {"idle": AgentState.IDLE, "busy": AgentState.WORKING, "waiting": AgentState.BLOCKED}


class Report(msgspec.Struct, frozen=True):
    """A state that the harness reported. With `idle`, the other fields describe how the last turn ended."""

    state: AgentState
    at: WallMs
    turn: str = ""
    how: str = "interrupt"
    output: str | None = None
    problem: str = ""
    """Why the output is unfinished."""


class _Payload(msgspec.Struct):
    type: str
    turn_id: str
    last_agent_message: str | None = None
    error: object = None


class _RolloutLine(msgspec.Struct):
    timestamp: datetime
    payload: _Payload


class _UserLine(msgspec.Struct):
    type: str
    message: dict[str, msgspec.Raw]
    is_subagent: bool = msgspec.field(name="isSidechain", default=False)


class _HookInput(msgspec.Struct, frozen=True):
    timestamp: WallMs = WallMs(0)


class _CopilotUsage(msgspec.Struct, rename="camel", frozen=True):
    interaction_type: object = None
    finish_reason: object = None


class _CopilotData(msgspec.Struct, rename="camel"):
    hook_type: str = ""
    input: _HookInput = _HookInput()
    content: object = None
    summary: object = None
    chunk_index: object = None
    usage: _CopilotUsage | None = None


class _CopilotEvent(msgspec.Struct):
    type: str
    timestamp: datetime
    data: _CopilotData
    subagent: str | None = msgspec.field(name="agentId", default=None)


class InterruptWatch:
    """Detects a new interrupt in the transcript that belongs to Claude Code's `status_file`.

    Nothing else records the interrupt if a queued prompt starts the next turn at once.
    """

    def __init__(self, status_file: Path, session: str) -> None:
        found = glob.glob(f"{glob.escape(str(status_file.parent.parent))}/projects/*/{glob.escape(session)}.jsonl")
        self._path = found[0] if found else ""
        self._earlier = self._interrupts()

    def has_fired(self) -> bool:
        return bool(self._interrupts() - self._earlier)

    def _interrupts(self) -> set[bytes]:
        return {line for line in read_tail(self._path, _LIMIT).split(b"\n") if _MARK in line and _is_interrupt(line)}


def _is_interrupt(data: bytes) -> bool:
    try:
        line = msgspec.json.decode(data, type=_UserLine)
    except (ValueError, RecursionError, msgspec.DecodeError):
        return False
    content = bytes(line.message.get("content", b""))
    return line.type == "user" and not line.is_subagent and _MARK in content and len(content) < _MAX_MARK_BYTES


def find_status_file(transcript: str, pid: int, candidates: Iterable[int]) -> Path | None:
    """Locate Claude Code's status file. If its `pid` is known, the file need not exist yet."""
    path = Path(transcript)
    if not path.is_absolute() or len(path.parents) < 3 or path.parents[1].name != "projects":
        return None
    files = [path.parents[2] / "sessions" / f"{candidate}.json" for candidate in (pid, *candidates) if candidate > 1]
    return files[0] if pid > 1 else next((file for file in files if os.path.isfile(file)), None)


def read_tail(path: Path | str, size: int) -> bytes:
    """Return the last `size` bytes of a regular file, or nothing if it cannot be read."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            info = os.fstat(fd)
            return os.pread(fd, size, max(0, info.st_size - size)) if stat.S_ISREG(info.st_mode) else b""
        finally:
            os.close(fd)
    except (OSError, ValueError):
        return b""


def read_report(path: Path, session: str) -> Report | None:
    """Read Copilot's events, a Codex rollout or Claude Code's status. Return None if the file has no usable state."""
    try:
        if path.name == "events.jsonl":
            return _copilot(path)
        data = read_tail(path, _LIMIT)
        return _rollout(data) if path.suffix == ".jsonl" else _status(data, session)
    except (OSError, ValueError, RecursionError, msgspec.DecodeError):
        return None


def _status(data: bytes, session: str) -> Report | None:
    status = json.loads(data)
    if not isinstance(status, dict) or (session and status.get("sessionId") != session):
        return None
    state, at = _STATES.get(str(status.get("status"))), status.get("statusUpdatedAt")
    return Report(state, WallMs(at)) if state and isinstance(at, int) else None


def _rollout(data: bytes) -> Report | None:
    """Report the last turn if it has ended."""
    at = max(data.rfind(b'"type":"%s"' % kind) for kind in (b"task_started", b"task_complete", b"turn_aborted"))
    if at < 0:
        return None
    line = msgspec.json.decode(data[data.rfind(b"\n", 0, at) + 1 :].partition(b"\n")[0], type=_RolloutLine)
    turn = line.payload
    if turn.type == "task_started":
        return None
    is_complete = turn.last_agent_message is not None and not turn.error
    how = "interrupt" if turn.type == "turn_aborted" else "done" if is_complete else "error"
    return Report(AgentState.IDLE, _wall(line.timestamp), turn.turn_id, how, turn.last_agent_message)


def _copilot(path: Path) -> Report | None:
    """Report that no turn is running, or that a dialog of the running turn was answered.

    An interrupt before the first output deletes the turn's events and leaves no trace but the file's time. So the
    session counts as idle up to that time, or up to the hook of a prompt that has yet to start its turn.
    """
    modified_at = WallMs(path.stat().st_mtime_ns // 1_000_000)  # before reading, so that it is not newer than the data
    answered_at = prompted_at = WallMs(0)
    for event in _copilot_events(read_tail(path, _LIMIT)):
        step = (event.type, event.data.hook_type)
        if event.type == "permission.completed":
            answered_at = answered_at or _wall(event.timestamp)
        elif event.type == "permission.requested" and not answered_at:
            return None
        elif event.subagent:  # it may outlive the turn, and so may its dialogs
            continue
        elif step == ("hook.start", "userPromptSubmitted"):
            prompted_at = prompted_at or event.data.input.timestamp
        elif event.type in _COPILOT_ENDS or step == ("hook.end", "agentStop"):
            how = "error" if event.type == "session.error" else "interrupt"
            return Report(AgentState.IDLE, prompted_at or modified_at, how=how)
        elif event.type in ("user.message", "assistant.turn_start"):
            return Report(AgentState.WORKING, answered_at) if answered_at else None
    return None


def report_at_hook(path: str, stamp: int) -> Report | None:
    """Return the output of Copilot's turn up to the hook call at `stamp`, or None until that call is recorded."""
    before, found, _ = read_tail(path, _HISTORY_LIMIT).rpartition(b'"timestamp":%d' % stamp)
    if not found:
        return None
    pieces: list[object] = []
    is_cut: list[bool] = []  # for each response, newest first; Copilot continues a cut one, but does not record it
    has_more = True
    for event in (event for event in _copilot_events(before) if not event.subagent):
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


def _copilot_events(data: bytes) -> Iterator[_CopilotEvent]:
    """Yield each complete event, newest first."""
    for line in reversed(data.split(b"\n")):
        try:
            yield msgspec.json.decode(line, type=_CopilotEvent)
        except (ValueError, RecursionError, msgspec.DecodeError):
            continue


def _wall(timestamp: datetime) -> WallMs:
    return WallMs(round(timestamp.timestamp() * 1000))
