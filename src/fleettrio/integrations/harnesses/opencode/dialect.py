"""The input and output formats of the opencode plugin (`plugin/index.js`)."""

import msgspec

from fleettrio.core.model.work_kinds import COMMAND, SUBAGENT
from fleettrio.integrations.harnesses.dialect import Dialect, EventType, Fields, HookEvent
from fleettrio.integrations.harnesses.dialogs import describe
from fleettrio.integrations.harnesses.opencode.errors import outage_in_error, problem_of_finish
from fleettrio.integrations.harnesses.opencode.questions import question_of
from fleettrio.integrations.harnesses.reports import Prompt
from fleettrio.integrations.harnesses.work import WorkReport

_FIRST_PROMPT = "chat.message"
"""A prompt for an idle session. opencode waits for the report of no other event."""
_EVENT_TYPES = {
    "plugin.started": EventType.OTHER,
    "session.created": EventType.SESSION_STARTED,
    "session.compacted": EventType.COMPACTED,
    _FIRST_PROMPT: EventType.PROMPT,
    "queued.message": EventType.PROMPT,
    "notification": EventType.PROMPT,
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


class _Output(msgspec.Struct, frozen=True):
    context: str


class OpenCode(Dialect):
    """The `Dialect` for opencode."""

    queues = False
    begins_idle = False
    confirms_decisions = True

    def event_of(self, fields: Fields) -> HookEvent:
        event, reply, details = fields.text("event"), fields.text("reply"), fields.mapping("details")
        kind = _EVENT_TYPES.get(event, EventType.OTHER)
        error = Fields(fields.mapping("error") or {})
        failure = error.text("message") or error.text("type")
        outage = outage_in_error(error) if failure else None
        dialog = "" if details is None else describe(fields.text("title"), details)
        is_decidable = event == "permission.asked" and details is not None
        return HookEvent(
            kind=kind,
            name=event,
            session=fields.text("session"),
            turn=fields.text("message"),
            prompt=fields.text("prompt"),
            prompts=_prompts(fields),
            work=_work(fields),
            final_output=fields.text_or_none("words"),
            problem=_problem(kind, fields.text("finish"), failure),
            outage=outage,
            is_new=event == "session.created",
            is_subagent=bool(fields.text("parent")),
            call=fields.text("id"),
            dialog=dialog,
            is_decidable=is_decidable,
            question=question_of(fields),
            is_allowed=reply != "reject" if reply else None,
        )

    def is_approved_in_run(self, _request: HookEvent) -> bool:
        return True  # or the runner could deny it before `--auto` has approved it

    def accepts_context(self, event: HookEvent) -> bool:
        return event.name == _FIRST_PROMPT

    def context(self, event: HookEvent, text: str) -> bytes:
        return msgspec.json.encode(_Output(text))

    def shows_dialog(self, event: HookEvent) -> bool:
        return True

    def decision(self, *, allow: bool, reason: str = "") -> bytes:
        return msgspec.json.encode({"response": "once" if allow else "reject"})


def _problem(kind: EventType, finish: str, failure: str) -> str:
    """Say why a turn has no whole answer, or return an empty string."""
    if kind is EventType.TURN_ENDED:
        return problem_of_finish(finish)
    if kind is EventType.FAILED and finish == "length":  # opencode has given up on having the response continued
        return problem_of_finish(finish)
    return failure


def _prompts(fields: Fields) -> tuple[Prompt, ...]:
    """Return the inputs of a turn that has ended. A notification has no text."""
    inputs = fields.objects("prompts") or ()
    return tuple(Prompt(one.text_or_none("text"), index == 0, one.texts("ended")) for index, one in enumerate(inputs))


def _work(fields: Fields) -> WorkReport | None:
    """Return the background work that a notification or the end of a turn reports."""
    if (values := fields.mapping("work")) is None:
        return None
    work = Fields(values)
    if (listed := work.mapping("running")) is None:
        return WorkReport(ended=work.texts("ended"))
    running = {name: SUBAGENT if kind == "subagent" else COMMAND for name, kind in listed.items()}
    started = {name: running[name] for name in work.texts("started") if name in running}
    return WorkReport(started=started, ended=work.texts("ended"), running=running)
