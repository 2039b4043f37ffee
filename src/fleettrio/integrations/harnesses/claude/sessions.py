"""Read the files that Claude Code keeps for each process and each session."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import msgspec

from fleettrio._util.processes import environment_of

__all__ = ("is_saved", "session_of_process")

_MAX_FILE_BYTES = 65_536


class _SessionFile(msgspec.Struct):
    session: str = msgspec.field(name="sessionId", default="")
    pid: int = 0


def session_of_process(pid: int) -> str:
    try:
        with open(_folder(environment_of(pid)) / "sessions" / f"{pid}.json", "rb") as file:
            record = msgspec.json.decode(file.read(_MAX_FILE_BYTES), type=_SessionFile)
    except (OSError, msgspec.MsgspecError):
        return ""
    return record.session if record.pid in (0, pid) else ""


def is_saved(session: str, env: Mapping[str, str]) -> bool:
    """Return whether the session has a transcript. It is created at the first prompt."""
    return any((project / f"{session}.jsonl").is_file() for project in _folder(env).glob("projects/*"))


def _folder(env: Mapping[str, str]) -> Path:
    return Path(env.get("CLAUDE_CONFIG_DIR") or Path(env.get("HOME") or Path.home()) / ".claude")
