"""Qwen Code's hook input and output formats, as observed in 0.24.4.

No hook reports an interrupt or a refusal in the terminal, except for the notification that the client is idle. A tool's
result only closes its permission request. The empty prompt that follows it shows that the agent itself is working.
"""

import msgspec

from fleettrio.integrations.harnesses.dialect import CommandDialect, EventType, Fields, HookEvent
from fleettrio.integrations.harnesses.qwen.sessions import find_transcript, prompts, steering_prompts

_EVENT_TYPES = {
    "SessionStart": EventType.SESSION_STARTED,
    "UserPromptSubmit": EventType.PROMPT,
    "PostToolUse": EventType.TOOL_USE,
    "PostToolUseFailure": EventType.TOOL_USE,
    "PermissionRequest": EventType.NEEDS_INPUT,
    "Stop": EventType.TURN_ENDED,
    "StopFailure": EventType.FAILED,
    "SessionEnd": EventType.SESSION_ENDED,
}


class Qwen(CommandDialect):
    """The `Dialect` for Qwen Code. A dialog opens only after the hooks of its permission request have exited."""

    queues = False
    begins_idle = True
    drawing_s = 20.0
    event_types = _EVENT_TYPES
    context_events = ("SessionStart", "UserPromptSubmit", "Stop")
    turn_field = "prompt_id"
    questions = ("ask_user_question", "exit_plan_mode")
    unreported_prompts = staticmethod(steering_prompts)
    find_transcript = staticmethod(find_transcript)
    prompts = staticmethod(prompts)

    def has_end(self, transcript: bytes, until: float, end: HookEvent) -> bool:
        """The file may still be empty after a short first turn. No message records a failure."""
        if b'"parts"' not in transcript:
            return False
        return end.kind is EventType.FAILED or steering_prompts(transcript, until, end.final_output or "") is not None

    def event_of(self, fields: Fields) -> HookEvent:
        event = super().event_of(fields)
        match event.name:
            case "UserPromptSubmit" if not event.prompt:  # tool results are on their way to the model
                return msgspec.structs.replace(event, kind=EventType.TOOL_USE)
            case "PostToolUse" | "PostToolUseFailure":  # its memory agent sends the same input, also between turns
                return msgspec.structs.replace(event, is_subagent=True)
            case "Notification":  # its `prompt_id` may be that of an earlier turn
                is_idle = fields.text("notification_type") == "idle_prompt"
                return msgspec.structs.replace(event, kind=EventType.IDLE if is_idle else EventType.OTHER, turn="")
            case "SessionStart" if fields.text("source") == "compact":
                return msgspec.structs.replace(event, kind=EventType.COMPACTED)
            case "SessionEnd":
                return msgspec.structs.replace(event, is_clear=fields.text("reason") == "clear")
        return event

    def alters(self, event: HookEvent, text: str) -> bool:
        """Qwen Code escapes angle brackets in added context."""
        return event.name != "Stop" and any(character in text for character in "<>")

    def context(self, event: HookEvent, text: str) -> bytes:
        if event.name == "Stop":
            return msgspec.json.encode({"decision": "block", "reason": text})
        return super().context(event, text)
