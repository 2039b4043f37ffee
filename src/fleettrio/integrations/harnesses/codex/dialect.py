"""Codex's hook input and output formats, as observed in 0.171.0. Codex discards output that has any unknown key."""

from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Literal

import msgspec

from fleettrio.integrations.edits.plans import home_of
from fleettrio.integrations.harnesses.codex import turns, work
from fleettrio.integrations.harnesses.dialect import CommandDialect, EventType, Fields, HookEvent
from fleettrio.integrations.harnesses.work import WorkReport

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
    whole_output = staticmethod(turns.whole_output)
    prompts = staticmethod(turns.prompts)
    work_over = staticmethod(work.work_over)

    def is_approved_in_run(self, request: HookEvent) -> bool:
        return bool(request.command)

    def event_of(self, fields: Fields) -> HookEvent:
        event = super().event_of(fields)
        return msgspec.structs.replace(event, work=work.work_in(event.name, fields))

    def has_end(self, transcript: bytes, until: float, end: HookEvent) -> bool:
        return not end.final_output or turns.has_end(transcript, until, end.turn)

    def work_at_end(self, transcript: bytes, until: float, end: HookEvent, known: Collection[str]) -> WorkReport | None:
        return work.work_at_end(transcript, until, end.turn, known)

    def find_transcript(self, session: str, env: Mapping[str, str]) -> str:
        folder = Path(env.get("CODEX_HOME") or home_of(env) / ".codex")
        return str(work.find_rollout(folder / "sessions", session) or "")

    def alters(self, event: HookEvent, text: str) -> bool:
        """Codex XML-escapes the reason of a Stop hook."""
        return event.name == "Stop" and any(character in text for character in "<>&")

    def context(self, event: HookEvent, text: str) -> bytes:
        if event.name == "Stop":
            return msgspec.json.encode(_Continue(text))
        return super().context(event, text)
