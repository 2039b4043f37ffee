"""Read Claude Code's session id from the file that it keeps for each process."""

from __future__ import annotations

from pathlib import Path

import msgspec

from fleettrio._util.processes import environment_of

__all__ = ("session_of_process",)

_MAX_FILE_BYTES = 65_536


class _SessionFile(msgspec.Struct):
    session: str = msgspec.field(name="sessionId", default="")
    pid: int = 0


def session_of_process(pid: int) -> str:
    folder = Path(environment_of(pid).get("CLAUDE_CONFIG_DIR") or Path.home() / ".claude")
    try:
        with open(folder / "sessions" / f"{pid}.json", "rb") as file:
            record = msgspec.json.decode(file.read(_MAX_FILE_BYTES), type=_SessionFile)
    except (OSError, msgspec.MsgspecError):
        return ""
    return record.session if record.pid in (0, pid) else ""
