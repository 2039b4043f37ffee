"""The input and output formats of the opencode plugin (`plugin.js`)."""

import re

import msgspec

from fleettrio._util.answers import OUTPUT_LIMIT
from fleettrio.core.model.outage import OVERLOADED, USAGE_LIMIT, Outage
from fleettrio.ids import WallMs
from fleettrio.integrations.harnesses.dialect import Dialect, EventType, Fields, HookEvent
from fleettrio.integrations.harnesses.dialogs import describe
from fleettrio.integrations.harnesses.opencode.questions import question_of
from fleettrio.integrations.harnesses.outages import classify

_EVENT_TYPES = {
    "plugin.started": EventType.OTHER,
    "session.created": EventType.SESSION_STARTED,
    "session.compacted": EventType.COMPACTED,
    "chat.message": EventType.PROMPT,
    "tool.execute.after": EventType.TOOL_USE,
    "activity": EventType.TOOL_USE,
    "permission.asked": EventType.NEEDS_INPUT,
    "permission.replied": EventType.TOOL_USE,
    "question.asked": EventType.NEEDS_INPUT,
    "question.replied": EventType.TOOL_USE,
    "session.idle": EventType.TURN_ENDED,
    "session.interrupted": EventType.INTERRUPTED,
    "session.error": EventType.FAILED,
    "session.retry": EventType.RETRYING,
    "session.deleted": EventType.SESSION_ENDED,
}
_LIMIT = r"(?i)\blimit|too many requests|quota|usage exceeded"
_NO_SERVER = "http://localhost:4096/"
"""The address that opencode gives plugins when it runs no server. Another process may be listening there."""


class _Output(msgspec.Struct, frozen=True):
    context: str


class OpenCode(Dialect):
    """The `Dialect` for opencode."""

    queues = False
    begins_idle = False
    confirms_decisions = True

    def event_of(self, fields: Fields) -> HookEvent:
        event, reply, details = fields.text("event"), fields.text("reply"), fields.mapping("details")
        error = Fields(fields.mapping("error") or {})
        problem = error.text("message") or error.text("name")
        return HookEvent(
            kind=_EVENT_TYPES.get(event, EventType.OTHER),
            name=event,
            session=fields.text("session"),
            turn=fields.text("message"),
            prompt=fields.text("prompt"),
            prompts=fields.prompts(),
            final_output=fields.text_or_none("words"),
            problem=OUTPUT_LIMIT if fields.text("finish") == "length" else problem,
            outage=outage_in_error(error) if problem else None,
            api="" if fields.text("api") == _NO_SERVER else fields.text("api"),
            is_new=event == "session.created",
            is_subagent=bool(fields.text("parent")),
            call=fields.text("id"),
            dialog="" if details is None else describe(fields.text("title"), details),
            is_decidable=event == "permission.asked" and details is not None,
            question=question_of(fields),
            is_allowed=reply != "reject" if reply else None,
        )

    def is_approved_in_run(self, _request: HookEvent) -> bool:
        return True  # or the runner could deny it before `--auto` has approved it

    def accepts_context(self, event: HookEvent) -> bool:
        return event.kind is EventType.PROMPT

    def context(self, event: HookEvent, text: str) -> bytes:
        return msgspec.json.encode(_Output(text))

    def shows_dialog(self, event: HookEvent) -> bool:
        return True

    def decision(self, *, allow: bool, reason: str = "") -> bytes:
        return msgspec.json.encode({"response": "once" if allow else "reject"})


def outage_in_error(error: Fields) -> Outage | None:
    """Classify an error. Of one that it is going to retry, opencode reports only the text and the time."""
    text, next_ms = error.text("message"), error.number("next")
    outage = classify(text, code=error.text("name"), status=error.number("status"))
    if not 0 < next_ms < 2**53:
        return outage
    reason = outage.reason if outage else USAGE_LIMIT if re.search(_LIMIT, text) else OVERLOADED
    return Outage(reason, text, WallMs(next_ms))
