"""A fake agent's session file and transcript, in the formats of Claude Code and Codex."""

import json
import os
import re
import time
import uuid
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from fleettrio.testing.agents.failures import Failure

__all__ = ("SessionFile", "Transcript")


class SessionFile:
    """`sessions/<pid>.json`, which is rewritten on every status change (including interrupts) and removed on exit."""

    def __init__(self, folder: Path, cwd: str) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self._path = folder / f"{os.getpid()}.json"
        self._cwd = cwd
        self._started_ms = _now_ms()

    def write(self, session: str, status: str) -> None:
        record: dict[str, Any] = {
            "pid": os.getpid(),
            "sessionId": session,
            "cwd": self._cwd,
            "startedAt": self._started_ms,
            "version": "2.1.332",
            "kind": "interactive",
            "entrypoint": "cli",
            "status": status,
            "statusUpdatedAt": _now_ms(),
        }
        if status == "waiting":
            record["waitingFor"] = "permission prompt"
        temporary = self._path.with_suffix(".tmp")
        temporary.write_text(json.dumps(record), "utf-8")
        temporary.replace(self._path)

    def remove(self) -> None:
        self._path.unlink(missing_ok=True)


class Transcript:
    """A transcript in JSON lines. Hook context is recorded only if it reached the model."""

    def __init__(self, folder: Path, session: str, cwd: str, *, is_codex: bool = False) -> None:
        self._is_codex = is_codex
        project_dir = folder / re.sub(r"[^a-zA-Z0-9]", "-", cwd)
        project_dir.mkdir(parents=True, exist_ok=True)
        self.path = project_dir / f"{session}.jsonl"
        self._session = session
        self.path.touch()
        self.conversation: list[str] = []
        """The texts that the model has received or written."""

    def user(self, text: str) -> None:
        self.conversation.append(text)
        if self._is_codex:
            self.event("item_completed", item={"type": "UserMessage", "content": [{"type": "text", "text": text}]})
        else:
            self._add("user", message={"role": "user", "content": text})

    def tool_result(self, result: object) -> None:
        self._add("user", message={"role": "user", "content": [{"type": "tool_result"}]}, toolUseResult=result)

    def assistant(self, text: str) -> None:
        self.conversation.append(text)
        if self._is_codex:
            self._add(
                "response_item", payload={"role": "assistant", "content": [{"type": "output_text", "text": text}]}
            )
        else:
            self._add("assistant", message={"role": "assistant", "content": [{"type": "text", "text": text}]})

    def api_error(self, failure: Failure) -> None:
        """Record an error as Claude Code does, which then plans to continue by itself after a reset."""
        message = {"role": "assistant", "content": [{"type": "text", "text": failure.claude_text}]}
        quota = {"quotaLimits": failure.claude_quota} if failure.resets_at else {}
        self._add("assistant", message=message, **quota, error=failure.claude_code, isApiErrorMessage=True)
        if failure.resets_at:
            notice = f"Usage limit reached · set to continue automatically at {failure.clock_time}"
            self._add("system", subtype="informational", content=notice, level="notice")

    def event(self, kind: str, **fields: object) -> None:
        """Record an event as Codex does."""
        self._add("event_msg", payload={"type": kind, **fields})

    def context(self, event: str, text: str) -> None:
        self.conversation.append(text)
        attachment = {"type": "hook_additional_context", "content": [text], "hookName": event, "hookEvent": event}
        self._add("attachment", attachment=attachment)

    def response_item(self, text: str) -> None:
        """Record hook context as Codex does."""
        self.conversation.append(text)
        self._add("response_item", payload={"role": "developer", "content": [{"type": "input_text", "text": text}]})

    def queue(self, operation: str) -> None:
        self._add("queue-operation", operation=operation)

    def _add(self, kind: str, **fields: object) -> None:
        at = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        line = {"type": kind, "uuid": str(uuid.uuid4()), "timestamp": at, "sessionId": self._session, **fields}
        with self.path.open("a", encoding="utf-8") as file:
            file.write(json.dumps(line, separators=(",", ":")) + "\n")


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
