"""Codex's hook input and output formats, as observed in 0.171.0. Codex discards output that has any unknown key."""

from __future__ import annotations

from typing import Literal, get_args

import msgspec

from fleettrio.daemon.api.hooks.events import EventType, Fields, HookEvent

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

Event = Literal["SessionStart", "UserPromptSubmit", "PreToolUse", "PostToolUse"]
_CONTEXT_EVENTS: dict[str, Event] = {event: event for event in get_args(Event)}


class _Specific(msgspec.Struct, rename="camel", frozen=True):
    hook_event_name: Event
    additional_context: str


class _Output(msgspec.Struct, rename="camel", frozen=True):
    hook_specific_output: _Specific


class _Continue(msgspec.Struct, frozen=True):
    """Output that continues a turn. A Stop hook cannot add context, so `reason` becomes the model's next input."""

    reason: str
    decision: Literal["block"] = "block"


class Codex:
    """The `Dialect` for Codex."""

    name = "codex"
    queues = False
    begins_idle = False

    def read(self, data: bytes) -> HookEvent:
        fields = Fields.parse(data)
        event = fields.text("hook_event_name")
        return HookEvent(
            kind=_EVENT_TYPES.get(event, EventType.OTHER),
            name=event,
            session=fields.text("session_id"),
            turn=fields.text("turn_id"),
            prompt=fields.text("prompt"),
            final_output=fields.text_or_none("last_assistant_message"),
            transcript=fields.text("transcript_path"),
            is_subagent=bool(fields.text("agent_id")),
        )

    def accepts_context(self, event: HookEvent) -> bool:
        return event.name in _CONTEXT_EVENTS or event.name == "Stop"

    def alters(self, event: HookEvent, text: str) -> bool:
        """Codex XML-escapes the reason of a Stop hook."""
        return event.name == "Stop" and any(character in text for character in "<>&")

    def context(self, event: HookEvent, text: str) -> bytes:
        if event.name == "Stop":
            return msgspec.json.encode(_Continue(text))
        return msgspec.json.encode(_Output(_Specific(_CONTEXT_EVENTS[event.name], text)))
