"""The input and output formats of the pi extension (`extension.js`)."""

from fleettrio._util.answers import OUTPUT_LIMIT
from fleettrio.integrations.harnesses.dialect import Dialect, EventType, Fields, HookEvent
from fleettrio.integrations.harnesses.outages import classify

_EVENT_TYPES = {
    "session_start": EventType.SESSION_STARTED,
    "prompt": EventType.PROMPT,
    "queued_prompt": EventType.PROMPT,
    "held": EventType.OTHER,  # confirms a typed message, which belongs to no turn yet
    "context_added": EventType.TOOL_USE,
    "tool_results": EventType.TOOL_USE,
    "compaction_started": EventType.TOOL_USE,
    "dialog_opened": EventType.NEEDS_INPUT,
    "session_shutdown": EventType.SESSION_ENDED,
}
_ENDS = {
    "stop": EventType.TURN_ENDED,
    "length": EventType.TURN_ENDED,
    "toolUse": EventType.INTERRUPTED,
    "aborted": EventType.INTERRUPTED,
}
"""By the stop reason of the last response. `toolUse` means that a tool or another extension has ended the turn."""


class Pi(Dialect):
    """The `Dialect` for pi. The hook's output is the context itself."""

    queues = False
    begins_idle = True

    def event_of(self, fields: Fields) -> HookEvent:
        name = fields.text("event")
        kind = _kind_of(name, fields)
        error = fields.text("error") if kind is EventType.FAILED else ""
        return HookEvent(
            kind=kind,
            name=name,
            session=fields.text("session"),
            turn=fields.text("turn"),
            prompt=fields.text("prompt"),
            prompts=fields.prompts(),
            final_output=fields.text_or_none("output"),
            problem=OUTPUT_LIMIT if fields.text("stop_reason") == "length" else error,
            outage=classify(error) if error else None,
            is_new=fields.text("history") == "none",
            is_clear=name == "session_shutdown" and fields.text("reason") != "quit",
        )

    def accepts_context(self, event: HookEvent) -> bool:
        return event.name in ("prompt", "tool_results") or (event.name, event.kind) == ("settled", EventType.TURN_ENDED)

    def shows_response(self, event: HookEvent) -> bool:
        return event.name == "tool_results"

    def context(self, event: HookEvent, text: str) -> bytes:
        return text.encode()


def _kind_of(name: str, fields: Fields) -> EventType:
    if name in ("settled", "replaced"):
        return _ENDS.get(fields.text("stop_reason"), EventType.FAILED)
    if name in ("compaction_ended", "dialog_closed"):
        return EventType.TOOL_USE if fields.text("turn") else EventType.IDLE
    return _EVENT_TYPES.get(name, EventType.OTHER)
