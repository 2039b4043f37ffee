"""The input and output formats of the opencode plugin (`plugin.js`)."""

from __future__ import annotations

import msgspec

from fleettrio.integrations.harnesses.dialect import Dialect, EventType, Fields, HookEvent

__all__ = ("OpenCode",)

_EVENT_TYPES = {
    "plugin.started": EventType.OTHER,
    "session.created": EventType.SESSION_STARTED,
    "chat.message": EventType.PROMPT,
    "tool.execute.after": EventType.TOOL_USE,
    "permission.asked": EventType.NEEDS_INPUT,
    "permission.replied": EventType.TOOL_USE,
    "session.idle": EventType.TURN_ENDED,
    "session.interrupted": EventType.INTERRUPTED,
    "session.error": EventType.FAILED,
    "session.deleted": EventType.SESSION_ENDED,
}
_NO_SERVER = "http://localhost:4096/"
"""The address that opencode gives plugins when it runs no server. Another process may be listening there."""


class _Output(msgspec.Struct, frozen=True):
    context: str


class OpenCode(Dialect):
    """The `Dialect` for opencode."""

    queues = False
    begins_idle = False

    def event_of(self, fields: Fields) -> HookEvent:
        event = fields.text("event")
        return HookEvent(
            kind=_EVENT_TYPES.get(event, EventType.OTHER),
            name=event,
            session=fields.text("session"),
            turn=fields.text("message"),
            prompt=fields.text("prompt"),
            final_output=fields.text_or_none("words"),
            api="" if fields.text("api") == _NO_SERVER else fields.text("api"),
            is_subagent=bool(fields.text("parent")),
        )

    def accepts_context(self, event: HookEvent) -> bool:
        return event.kind is EventType.PROMPT

    def context(self, event: HookEvent, text: str) -> bytes:
        return msgspec.json.encode(_Output(text))
