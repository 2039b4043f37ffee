"""Codex's hook input and output formats, as observed in 0.171.0. Codex discards output that has any unknown key."""

from __future__ import annotations

from typing import Literal

import msgspec

from fleettrio.integrations.harnesses.dialect import CommandDialect, EventType, HookEvent

__all__ = ("Codex",)

_EVENT_TYPES = {
    "SessionStart": EventType.SESSION_STARTED,
    "UserPromptSubmit": EventType.PROMPT,
    "PreToolUse": EventType.TOOL_USE,
    "PostToolUse": EventType.TOOL_USE,
    "PermissionRequest": EventType.NEEDS_INPUT,
    "Stop": EventType.TURN_ENDED,
    "Interrupt": EventType.INTERRUPTED,
    "StopFailure": EventType.FAILED,
    "SessionEnd": EventType.SESSION_ENDED,
}


class _Continue(msgspec.Struct, frozen=True):
    """Output that continues a turn. A Stop hook cannot add context, so `reason` becomes the model's next input."""

    reason: str
    decision: Literal["block"] = "block"


class Codex(CommandDialect):
    """The `Dialect` for Codex."""

    queues = False
    begins_idle = False
    event_types = _EVENT_TYPES
    context_events = ("SessionStart", "UserPromptSubmit", "PreToolUse", "PostToolUse", "Stop")
    turn_field = "turn_id"
    input_marks = (b'"type":"response_item"',)

    def alters(self, event: HookEvent, text: str) -> bool:
        """Codex XML-escapes the reason of a Stop hook."""
        return event.name == "Stop" and any(character in text for character in "<>&")

    def context(self, event: HookEvent, text: str) -> bytes:
        if event.name == "Stop":
            return msgspec.json.encode(_Continue(text))
        return super().context(event, text)
