"""Claude Code's hook input and output formats, as observed in 2.1.332 and 2.1.197."""

from __future__ import annotations

from typing import Literal, get_args

import msgspec

from fleettrio.daemon.api.hooks.events import EventType, Fields, HookEvent

__all__ = ("Claude",)

_EVENT_TYPES = {
    "SessionStart": EventType.SESSION_STARTED,
    "UserPromptSubmit": EventType.PROMPT,
    "PreToolUse": EventType.TOOL_USE,
    "PostToolUse": EventType.TOOL_USE,
    "PostToolUseFailure": EventType.TOOL_USE,
    "PermissionRequest": EventType.NEEDS_INPUT,
    "Stop": EventType.TURN_ENDED,
    "StopFailure": EventType.FAILED,
    "SessionEnd": EventType.SESSION_ENDED,
}
_NOTIFICATION_TYPES = {
    "permission_prompt": EventType.NEEDS_INPUT,
    "elicitation_dialog": EventType.NEEDS_INPUT,
    "idle_prompt": EventType.IDLE,
}

Event = Literal["SessionStart", "UserPromptSubmit", "PreToolUse", "PostToolUse", "Stop"]
_CONTEXT_EVENTS: dict[str, Event] = {event: event for event in get_args(Event)}


class _Specific(msgspec.Struct, rename="camel", frozen=True):
    hook_event_name: Event
    additional_context: str


class _Output(msgspec.Struct, rename="camel", frozen=True):
    """Hook output without a `decision`.

    Context alone continues a stopping turn, and a reason would show the hook's command line to the model.
    """

    hook_specific_output: _Specific


class Claude:
    """The `Dialect` for Claude Code."""

    name = "claude"
    queues = True
    begins_idle = True

    def read(self, data: bytes) -> HookEvent:
        fields = Fields.parse(data)
        event = fields.text("hook_event_name")
        kind = _EVENT_TYPES.get(event, EventType.OTHER)
        if event == "Notification":
            kind = _NOTIFICATION_TYPES.get(fields.text("notification_type"), EventType.OTHER)
        if event == "SessionStart" and fields.text("source") == "compact":
            kind = EventType.OTHER  # compaction does not start a new session
        return HookEvent(
            kind=kind,
            name=event,
            session=fields.text("session_id"),
            turn=fields.text("prompt_id"),
            prompt=fields.text("prompt"),
            final_output=fields.text_or_none("last_assistant_message"),
            transcript=fields.text("transcript_path"),
            is_clear=event == "SessionEnd" and fields.text("reason") in ("clear", "resume"),
            is_subagent=bool(fields.text("agent_id")),
        )

    def accepts_context(self, event: HookEvent) -> bool:
        return event.name in _CONTEXT_EVENTS

    def alters(self, event: HookEvent, text: str) -> bool:
        return False

    def context(self, event: HookEvent, text: str) -> bytes:
        return msgspec.json.encode(_Output(_Specific(_CONTEXT_EVENTS[event.name], text)))
