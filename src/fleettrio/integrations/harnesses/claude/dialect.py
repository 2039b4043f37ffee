"""Claude Code's hook input and output formats, as observed in 2.1.332 and 2.1.197."""

from collections.abc import Collection

import msgspec

from fleettrio.integrations.harnesses.claude import sessions, turns
from fleettrio.integrations.harnesses.claude.errors import is_resumption, with_reset
from fleettrio.integrations.harnesses.claude.questions import with_question
from fleettrio.integrations.harnesses.claude.work import work_in
from fleettrio.integrations.harnesses.dialect import CommandDialect, EventType, Fields, HookEvent
from fleettrio.integrations.harnesses.final_message import whole_output
from fleettrio.integrations.harnesses.work import WorkReport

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


class Claude(CommandDialect):
    """The `Dialect` for Claude Code. At a Stop, context alone continues the turn."""

    queues = True
    begins_idle = True
    event_types = _EVENT_TYPES
    context_events = ("SessionStart", "UserPromptSubmit", "PreToolUse", "PostToolUse", "Stop")
    turn_field = "prompt_id"
    questions = ("AskUserQuestion", "ExitPlanMode")
    input_marks = (b"hook_additional_context",)
    find_transcript = staticmethod(sessions.find_transcript)
    prompts = staticmethod(turns.prompts)
    whole_output = staticmethod(whole_output)
    with_reset = staticmethod(with_reset)
    refusal = b'{"decision":"block","reason":"fleettrio: the task that reached the usage limit has been withdrawn"}'

    def has_end(self, transcript: bytes, until: float, end: HookEvent) -> bool:
        output = end.final_output or end.problem
        return not output or turns.has_output(transcript, until, output)

    def work_at_end(self, transcript: bytes, until: float, end: HookEvent, known: Collection[str]) -> WorkReport | None:
        return end.work and turns.with_started_work(transcript, until, end.work)

    def shows_dialog(self, event: HookEvent) -> bool:
        """A subagent's dialog opens only after its hooks have exited."""
        return not event.is_subagent

    def event_of(self, fields: Fields) -> HookEvent:
        event = with_question(super().event_of(fields), fields)
        kind = event.kind
        if event.name == "Notification":
            kind = _NOTIFICATION_TYPES.get(fields.text("notification_type"), EventType.OTHER)
        if event.name == "SessionStart" and fields.text("source") == "compact":
            kind = EventType.COMPACTED
        reason = fields.text("reason") if event.name == "SessionEnd" else ""
        is_clear, is_exit = reason in ("clear", "resume"), reason in ("prompt_input_exit", "logout")
        work = work_in(event.name, fields)
        return msgspec.structs.replace(
            event, kind=kind, is_clear=is_clear, is_exit=is_exit, work=work, is_resumption=is_resumption(event.prompt)
        )
