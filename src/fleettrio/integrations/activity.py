"""Find a model's last output, or a tool's last start or end, in what its client has written. All functions block.

A file's modification time does not tell: clients also record queued prompts, retries and the age of a running tool.
"""

import contextlib
import json
import os
from datetime import datetime
from pathlib import Path

from fleettrio._util.files import read_tail
from fleettrio.integrations.harnesses.reports import TAIL_BYTES, wall_of

_MAX_STATUS_BYTES = 16_384
"""No line that only reports a status is longer."""


def last_in_transcript(path: str) -> int:
    """Return the Unix time of the last activity in milliseconds, or 0."""
    for line in reversed(read_tail(path, TAIL_BYTES).splitlines()):
        with contextlib.suppress(ValueError, RecursionError, LookupError, TypeError):
            record = json.loads(line)
            if _is_model_output(record):
                return wall_of(datetime.fromisoformat(record["timestamp"]))
    return 0


def _is_model_output(record: object) -> bool:
    """Recognise text, reasoning and tool calls. Hooks report the ends of tools."""
    match record:
        case {"isApiErrorMessage": True}:
            return False
        case {"type": "assistant" | "assistant.message"}:  # Claude Code and Qwen Code, Copilot CLI
            return True
        case {"type": "response_item", "payload": dict(item)}:  # Codex
            return item.get("role") in (None, "assistant")
    return False


def last_in_stream(path: Path) -> int:
    """Return the offset at which the last activity ends in a program's output, or 0. Raises `OSError`."""
    with path.open("rb") as file:
        start = file.seek(max(0, os.fstat(file.fileno()).st_size - TAIL_BYTES))
        lines = file.read(TAIL_BYTES).splitlines(keepends=True)
        end = file.tell()
    if start and lines and len(lines[0]) <= _MAX_STATUS_BYTES:
        del lines[0]  # it may be the end of a status
    for line in reversed(lines):
        if not _is_status(line):
            return end
        end -= len(line)
    return 0


def _is_status(line: bytes) -> bool:
    """Recognise the lines of `stream-json` and of the ACP adapter that show no work. A script's own lines all do."""
    with contextlib.suppress(ValueError, RecursionError):
        match json.loads(line):
            case {"type": "system", "subtype": subtype} | {"type": "sdk", "record": {"subtype": subtype}}:
                return subtype not in ("task_started", "task_progress", "task_notification", "thinking_tokens")
            case {"type": "tool_progress" | "rate_limit_event" | "keep_alive" | "control_response"}:
                return True
            case {"type": "note" | "retrying" | "ready" | "session"}:
                return True
    return False
