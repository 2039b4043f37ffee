"""Read a session's state from the harness's own files, which record the ends of turns that run no hook.

Claude Code runs no hook at an interrupt, and Codex none after an API error. All functions here block.
"""

from __future__ import annotations

import glob
import json
import os
import stat
from collections.abc import Iterable
from datetime import datetime
from pathlib import Path

import msgspec

from fleettrio.ids import WallMs
from fleettrio.transports.base import AgentState

__all__ = ("InterruptWatch", "Report", "find_status_file", "read_report", "read_tail")

_LIMIT = 512 * 1024
_MARK = b'"[Request interrupted by user'
_MAX_MARK_BYTES = 100
"""Longer content only quotes the mark."""
_STATES = {"idle": AgentState.IDLE, "busy": AgentState.WORKING, "waiting": AgentState.BLOCKED}


class Report(msgspec.Struct, frozen=True):
    """A state that the harness reported. With `idle`, the other fields describe how the last turn ended."""

    state: AgentState
    at: WallMs
    turn: str = ""
    how: str = "interrupt"
    output: str | None = None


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
    """Read a Codex rollout (`.jsonl`) or a Claude Code status file. Return None if it holds no usable state."""
    data = read_tail(path, _LIMIT)
    try:
        return _rollout(data) if path.suffix == ".jsonl" else _status(data, session)
    except (ValueError, RecursionError, msgspec.DecodeError):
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
    ended_at = WallMs(round(line.timestamp.timestamp() * 1000))
    return Report(AgentState.IDLE, ended_at, turn.turn_id, how, turn.last_agent_message)
