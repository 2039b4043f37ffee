"""How Claude Code speaks with its hooks (seen with 2.1.332 and 2.1.197)."""

from __future__ import annotations

from typing import Literal, get_args

import msgspec

from fleettrio.api.hooks.events import EventType, Fields, HookEvent

__all__ = ("Claude",)

_WHAT = {
    "SessionStart": EventType.SESSION_BEGAN,
    "UserPromptSubmit": EventType.PROMPT,
    "PreToolUse": EventType.AT_WORK,
    "PostToolUse": EventType.AT_WORK,
    "PostToolUseFailure": EventType.AT_WORK,
    "PermissionRequest": EventType.ASKS,
    "Stop": EventType.TURN_OVER,
    "StopFailure": EventType.FAILED,
    "SessionEnd": EventType.SESSION_OVER,
}
_NOTICES = {
    "permission_prompt": EventType.ASKS,
    "elicitation_dialog": EventType.ASKS,
    "idle_prompt": EventType.AT_REST,
}

Event = Literal["SessionStart", "UserPromptSubmit", "PreToolUse", "PostToolUse", "Stop"]
_TAKING: dict[str, Event] = {event: event for event in get_args(Event)}


class _Specific(msgspec.Struct, rename="camel", frozen=True):
    hook_event_name: Event
    additional_context: str


class _Output(msgspec.Struct, rename="camel", frozen=True):
    """No `decision`: a stop goes on for context alone, and a reason would show the hook's command line to the model."""

    hook_specific_output: _Specific


class Claude:
    name = "claude"
    queues = True
    begins_idle = True

    def read(self, data: bytes) -> HookEvent:
        fields = Fields.parse(data)
        event = fields.text("hook_event_name")
        what = _WHAT.get(event, EventType.OTHER)
        if event == "Notification":
            what = _NOTICES.get(fields.text("notification_type"), EventType.OTHER)
        if event == "SessionStart" and fields.text("source") == "compact":
            what = EventType.OTHER  # in the middle of a session that goes on
        return HookEvent(
            what=what,
            event=event,
            session=fields.text("session_id"),
            turn=fields.text("prompt_id"),
            prompt=fields.text("prompt"),
            words=fields.text_or_none("last_assistant_message"),
            transcript=fields.text("transcript_path"),
            is_clear=event == "SessionEnd" and fields.text("reason") in ("clear", "resume"),
            is_within=bool(fields.text("agent_id")),
        )

    def takes_context(self, told: HookEvent) -> bool:
        return told.event in _TAKING

    def alters(self, told: HookEvent, text: str) -> bool:
        return False

    def context(self, told: HookEvent, text: str) -> bytes:
        return msgspec.json.encode(_Output(_Specific(_TAKING[told.event], text)))
