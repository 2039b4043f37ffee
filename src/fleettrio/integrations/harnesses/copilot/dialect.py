"""Copilot CLI's hook input and output formats, as observed in 1.0.102.

The plugin subscribes to neither `PermissionRequest` nor `ErrorOccurred`. The first runs before Copilot applies its own
rules, so waiting there for a decision would also stop every allowed tool. The second does not say whether the turn
ends; the transcript does.
"""

import os
from collections.abc import Mapping
from datetime import datetime

import msgspec

from fleettrio.integrations.harnesses.copilot.sessions import prompts, report_at_hook
from fleettrio.integrations.harnesses.dialect import Dialect, EventType, Fields, HookEvent
from fleettrio.integrations.harnesses.dialogs import describe
from fleettrio.integrations.harnesses.launch import UUID

_EVENT_TYPES = {
    "SessionStart": EventType.SESSION_STARTED,
    "UserPromptSubmit": EventType.PROMPT,
    "PostToolUse": EventType.TOOL_USE,
    "PostToolUseFailure": EventType.TOOL_USE,
    "Stop": EventType.TURN_ENDED,
    "SessionEnd": EventType.SESSION_ENDED,
}
_DIALOGS = ("permission_prompt", "elicitation_dialog")


class Copilot(Dialect):
    """The `Dialect` for Copilot CLI. A `Notification` has camelCase keys and a numeric timestamp."""

    queues = False
    begins_idle = False
    input_marks = (b'"type":"user.message"', b'"type":"tool.execution_')
    prompts = staticmethod(prompts)
    report_at_hook = staticmethod(report_at_hook)

    def event_of(self, fields: Fields) -> HookEvent:
        name, is_dialog = fields.text("hook_event_name"), fields.text("notification_type") in _DIALOGS
        return HookEvent(
            kind=EventType.NEEDS_INPUT if is_dialog else _EVENT_TYPES.get(name, EventType.OTHER),
            name=name,
            session=fields.text("session_id") or fields.text("sessionId"),
            prompt=fields.text("prompt"),
            transcript=fields.text("transcript_path"),
            is_new=fields.text("source") in ("startup", "new"),
            stamp=max(0, fields.number("timestamp") or _milliseconds(fields.text("timestamp"))),
            is_subagent=bool(fields.text("agent_id")),
            subagent=fields.text("agent_id"),
            dialog=describe(fields.text("title"), {"request": fields.text("message")}) if is_dialog else "",
        )

    def find_transcript(self, session: str, env: Mapping[str, str]) -> str:
        folder = env.get("COPILOT_HOME") or os.path.join(env.get("HOME") or os.path.expanduser("~"), ".copilot")
        return os.path.join(folder, "session-state", session, "events.jsonl") if UUID.fullmatch(session) else ""

    def accepts_context(self, event: HookEvent) -> bool:
        """Stop is excluded: Copilot runs its output as a separate turn, after any prompt that the user has queued."""
        return event.name in ("SessionStart", "UserPromptSubmit", "PostToolUse")

    def context(self, event: HookEvent, text: str) -> bytes:
        return msgspec.json.encode({"additionalContext": text})


def _milliseconds(timestamp: str) -> int:
    try:
        return round(datetime.fromisoformat(timestamp).timestamp() * 1000)
    except ValueError, OverflowError:
        return 0
