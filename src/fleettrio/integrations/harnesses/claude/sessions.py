"""Read the files that Claude Code keeps for each process and each session. No hook reports an interrupt."""

import glob
import json
import os
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

import msgspec

from fleettrio._util.files import read_tail
from fleettrio._util.processes import environment_of
from fleettrio.ids import WallMs
from fleettrio.integrations.harnesses.claude.errors import with_error
from fleettrio.integrations.harnesses.reports import TAIL_BYTES, AgentState, Report

_MAX_FILE_BYTES = 65_536
_MARK = b'"[Request interrupted by user'
_MAX_MARK_BYTES = 100
"""Longer content only quotes the mark."""
_STATES = {"idle": AgentState.IDLE, "busy": AgentState.WORKING, "waiting": AgentState.BLOCKED}


class _SessionFile(msgspec.Struct):
    session: str = msgspec.field(name="sessionId", default="")
    pid: int = 0


class _UserLine(msgspec.Struct):
    type: str
    message: dict[str, msgspec.Raw]
    is_subagent: bool = msgspec.field(name="isSidechain", default=False)


def session_of_process(pid: int) -> str:
    try:
        with open(_folder(environment_of(pid)) / "sessions" / f"{pid}.json", "rb") as file:
            record = msgspec.json.decode(file.read(_MAX_FILE_BYTES), type=_SessionFile)
    except OSError, msgspec.MsgspecError:
        return ""
    return record.session if record.pid in (0, pid) else ""


def is_saved(session: str, env: Mapping[str, str]) -> bool:
    """Return whether the session has a transcript. It is created at the first prompt."""
    return bool(find_transcript(session, env))


def find_transcript(session: str, env: Mapping[str, str]) -> str:
    paths = (project / f"{session}.jsonl" for project in _folder(env).glob("projects/*"))
    return next((str(path) for path in paths if os.path.isfile(path)), "")


def find_status_file(transcript: str, pid: int, candidates: Iterable[int]) -> Path | None:
    """Locate the status file. If the harness's `pid` is known, the file need not exist yet."""
    path = Path(transcript)
    if not path.is_absolute() or len(path.parents) < 3 or path.parents[1].name != "projects":
        return None
    files = [path.parents[2] / "sessions" / f"{candidate}.json" for candidate in (pid, *candidates) if candidate > 1]
    return files[0] if pid > 1 else next((file for file in files if os.path.isfile(file)), None)


def read_status(path: Path, session: str) -> Report | None:
    status = json.loads(read_tail(path, TAIL_BYTES))
    if not isinstance(status, dict) or (session and status.get("sessionId") != session):
        return None
    state, at = _STATES.get(str(status.get("status"))), status.get("statusUpdatedAt")
    return Report(state, WallMs(at)) if state and isinstance(at, int) else None


def watch_interrupts(status_file: Path, session: str) -> Callable[[], bool]:
    """Watch the transcript. Nothing else records an interrupt if a queued prompt starts the next turn at once."""
    transcript = _transcript(status_file, session)
    earlier = _interrupts(transcript)
    return lambda: bool(_interrupts(transcript) - earlier)


def explain_end(status_file: Path, session: str, end: Report) -> Report:
    return with_error(read_tail(_transcript(status_file, session), TAIL_BYTES), end)


def _transcript(status_file: Path, session: str) -> str:
    found = glob.glob(f"{glob.escape(str(status_file.parent.parent))}/projects/*/{glob.escape(session)}.jsonl")
    return found[0] if found else ""


def _interrupts(transcript: str) -> set[bytes]:
    return {line for line in read_tail(transcript, TAIL_BYTES).split(b"\n") if _MARK in line and _is_interrupt(line)}


def _is_interrupt(data: bytes) -> bool:
    try:
        line = msgspec.json.decode(data, type=_UserLine)
    except ValueError, RecursionError, msgspec.DecodeError:
        return False
    content = bytes(line.message.get("content", b""))
    return line.type == "user" and not line.is_subagent and _MARK in content and len(content) < _MAX_MARK_BYTES


def _folder(env: Mapping[str, str]) -> Path:
    return Path(env.get("CLAUDE_CONFIG_DIR") or Path(env.get("HOME") or Path.home()) / ".claude")
