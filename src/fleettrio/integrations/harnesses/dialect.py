"""Harness-independent hook events, and the `Dialect` classes that parse them.

Input is parsed leniently: unknown fields are ignored, and a field of the wrong type counts as missing. Output is built
from types that contain only the keys that the harness accepts for that event.
"""

import abc
import enum
import hashlib
import json
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, ClassVar

import msgspec

from fleettrio.core.model.outage import Outage
from fleettrio.integrations.harnesses.dialogs import describe
from fleettrio.integrations.harnesses.outages import classify
from fleettrio.integrations.harnesses.questions import Question
from fleettrio.integrations.harnesses.reports import Prompt, Report
from fleettrio.integrations.harnesses.work import WorkReport

_DENIED = "The operator denied this request through fleettrio."
_SHELLS = ("Bash", "bash", "run_shell_command")
_NO_INPUT = {"input": "[not shown: it is missing or too large]"}


class EventType(enum.StrEnum):
    """The kinds of hook event."""

    SESSION_STARTED = "session-began"
    COMPACTED = "compacted"
    """The conversation was replaced by a summary. The session and its turn go on."""
    PROMPT = "prompt"
    TOOL_USE = "at-work"
    """The agent is about to use a tool, or has just used one."""
    NEEDS_INPUT = "asks"
    """The agent is waiting for the user at a permission prompt or dialog."""
    TURN_ENDED = "turn-over"
    INTERRUPTED = "interrupted"
    FAILED = "failed"
    """The turn ended with a harness or model error."""
    RETRYING = "retrying"
    """A request to the model has failed. The turn goes on, and the harness tries again at `outage.until`."""
    IDLE = "at-rest"
    SESSION_ENDED = "session-over"
    OTHER = "other"


class Unreadable(Exception):
    """The hook input is not a JSON object."""


class HookEvent(msgspec.Struct, frozen=True, kw_only=True):
    """A parsed hook event."""

    kind: EventType
    name: str
    """The harness's own name for the event."""
    session: str = ""
    turn: str = ""
    """Id of the prompt or turn; empty when the harness gives none."""
    prompt: str = ""
    is_resumption: bool = False
    """Whether the harness has submitted the prompt itself, to continue after an outage."""
    final_output: str | None = None
    """The agent's final output in this turn."""
    problem: str = ""
    """Why that output is unfinished, or the harness's error message."""
    outage: Outage | None = None
    transcript: str = ""
    stamp: int = 0
    """The event's Unix time in milliseconds, if the input must be completed from the transcript."""
    is_new: bool = False
    """Whether the session that is starting has no history."""
    is_clear: bool = False
    """Whether the session is ending only to be replaced by a new one in the same process."""
    is_exit: bool = False
    """Whether the session is ending because the user exited the harness, rather than by a signal."""
    is_subagent: bool = False
    """Whether the event comes from a subagent rather than from the agent itself."""
    subagent: str = ""
    """The subagent's id, if it shares the agent's session."""
    call: str = ""
    """A key that a permission request shares with the event that reports its result."""
    dialog: str = ""
    """What the agent asks for."""
    command: object = None
    """The shell command that it asks to run."""
    is_decidable: bool = False
    """Whether the hook's output can approve or deny the request."""
    question: Question | None = None
    """The request as a question, if the hook's output can answer it."""
    is_allowed: bool | None = None
    """The answer to a request, if the event reports one."""
    work: WorkReport | None = None
    prompts: tuple[Prompt, ...] = ()
    """The prompts of the turn that has ended, oldest first, as far as the client's own record shows them."""
    is_unrecorded: bool = False
    """Whether the transcript lacks the end of that turn."""
    lacks_start: bool = False
    """Whether it lacks the turn's first prompt, or is missing altogether."""


class Fields:
    """Lenient access to the fields of a JSON object."""

    def __init__(self, values: Mapping[str, Any]) -> None:
        self._values = values

    @classmethod
    def parse(cls, data: bytes) -> Fields:
        """Parse a JSON object. Raises `Unreadable` for any other input."""
        try:
            values = json.loads(data.decode("utf-8", "replace"))
        except (ValueError, RecursionError) as problem:
            raise Unreadable(str(problem)) from None
        if not isinstance(values, dict):
            raise Unreadable(f"an object was expected, not {type(values).__name__}")
        return cls(values)

    def text(self, name: str) -> str:
        return self.text_or_none(name) or ""

    def text_or_none(self, name: str) -> str | None:
        """Return a string field, or None. Lone surrogates become question marks, so the text is valid UTF-8."""
        value = self._values.get(name)
        return value.encode("utf-8", "replace").decode() if isinstance(value, str) else None

    def texts(self, name: str) -> tuple[str, ...]:
        """Return the strings in an array field."""
        value = self._values.get(name)
        return tuple(one for one in value if isinstance(one, str)) if isinstance(value, list) else ()

    def number(self, name: str) -> int:
        """Return an integer field, or 0."""
        value = self._values.get(name)
        return value if type(value) is int else 0

    def mapping(self, name: str) -> dict[str, Any] | None:
        """Return an object field, or None."""
        value = self._values.get(name)
        return value if isinstance(value, dict) else None

    def prompts(self) -> tuple[Prompt, ...]:
        """Return the prompts that one of fleettrio's plugins lists at the end of a turn."""
        return tuple(Prompt(one.text("text"), index == 0) for index, one in enumerate(self.objects("prompts") or ()))

    def objects(self, name: str) -> list[Fields] | None:
        """Return the objects in an array field, or None."""
        value = self._values.get(name)
        return [Fields(one) for one in value if isinstance(one, dict)] if isinstance(value, list) else None


class Dialect(abc.ABC):
    """The hook input and output formats of one harness."""

    queues: ClassVar[bool]
    """Whether the prompt hook also runs for a queued prompt, which the user may still withdraw."""
    begins_idle: ClassVar[bool]
    """Whether a session starts before its first prompt, rather than with it."""
    drawing_s: ClassVar[float] = 0.0
    """How long drawing an answer on a busy machine may keep the client from writing its transcript."""
    confirms_decisions: ClassVar[bool] = False
    """Whether an event reports each answer to a permission request."""
    input_marks: ClassVar[tuple[bytes, ...]] = ()
    """What identifies the transcript's lines that hold input to the model, and so confirm a hook's output."""
    prompts: Callable[[bytes, float], Iterator[Prompt]] | None = None
    """Yield the prompts in a transcript's tail up to a Unix time, newest first."""
    unreported_prompts: Callable[[bytes, float, str], list[str] | None] | None = None
    """Find the prompts that joined a turn without a hook, from a transcript's tail and the turn's end time and output.

    Returns None if the transcript does not record that output yet.
    """
    whole_output: Callable[[bytes, float, str], str | None] | None = None
    """Likewise complete an output of which the hook may report only the end."""
    with_reset: Callable[[bytes, float, Outage], Outage | None] | None = None
    """Likewise add the reset time to a usage limit."""
    refusal: ClassVar[bytes] = b""
    """The hook output that refuses a prompt which `is_resumption`."""
    work_over: Callable[[str, Collection[str]], list[str]] | None = None
    """Select the background work that has ended, from the transcript's path, if no hook reports that. May block."""

    def read(self, data: bytes) -> HookEvent:
        """Parse hook input. Raises `Unreadable` unless it is a JSON object."""
        try:
            return self.event_of(Fields.parse(data))
        except RecursionError as problem:
            raise Unreadable(str(problem)) from None

    @abc.abstractmethod
    def event_of(self, fields: Fields) -> HookEvent:
        """Translate the fields of a hook's input."""

    def find_transcript(self, session: str, env: Mapping[str, str]) -> str:
        """Return the transcript's path from the harness's environment, if no event gives it. May block."""
        return ""

    def work_at_end(self, transcript: bytes, until: float, end: HookEvent, known: Collection[str]) -> WorkReport | None:
        """Complete the background work of a turn from a transcript's tail. `known` is the work so far."""
        return end.work

    def has_end(self, transcript: bytes, until: float, end: HookEvent) -> bool:
        """Return whether a transcript's tail reaches the end of a turn, whose hook ran at the Unix time `until`."""
        return True

    def report_at_hook(self, transcript: str, stamp: int) -> Report | None:
        """Return the turn's output up to the event with that `stamp`, or None until it is recorded. May block."""
        return None

    def is_approved_in_run(self, _request: HookEvent) -> bool:
        """Return whether the hook approves a request of a run's agent, because the client's mode does not avoid it."""
        return False

    @abc.abstractmethod
    def accepts_context(self, event: HookEvent) -> bool:
        """Return whether the hook's output can add text to the model's context at this event."""

    def shows_response(self, event: HookEvent) -> bool:
        """Return whether the event proves that the model has responded in its turn."""
        return event.kind is EventType.TOOL_USE or bool(event.dialog)

    def alters(self, event: HookEvent, text: str) -> bool:
        """Return whether the harness would change `text` on its way to the model."""
        return False

    @abc.abstractmethod
    def context(self, event: HookEvent, text: str) -> bytes:
        """Encode the hook output that passes `text` to the agent. At the end of a turn, this continues the turn."""

    def shows_dialog(self, event: HookEvent) -> bool:
        """Return whether the user can answer this permission request while its hook is waiting."""
        return False

    def decision(self, *, allow: bool, reason: str = "") -> bytes:
        """Encode the hook output that decides a request whose event `is_decidable`. `reason` explains a denial."""
        decision = {"behavior": "allow"} if allow else {"behavior": "deny", "message": reason or _DENIED}
        return msgspec.json.encode({"hookSpecificOutput": {"hookEventName": "PermissionRequest", "decision": decision}})


class _Specific(msgspec.Struct, rename="camel", frozen=True):
    hook_event_name: str
    additional_context: str


class _Output(msgspec.Struct, rename="camel", frozen=True):
    """Hook output without a `decision`, whose reason may show the hook's command line to the model."""

    hook_specific_output: _Specific


class CommandDialect(Dialect):
    """The format that Claude Code and Codex share: `hook_event_name` in, and `hookSpecificOutput` out."""

    event_types: ClassVar[Mapping[str, EventType]]
    context_events: ClassVar[tuple[str, ...]]
    """The events whose output can add to the model's context."""
    turn_field: ClassVar[str]
    questions: ClassVar[tuple[str, ...]] = ()
    """The tools whose dialog a plain approval does not settle, and whose result reports another input."""

    def event_of(self, fields: Fields) -> HookEvent:
        name, tool, arguments = fields.text("hook_event_name"), fields.text("tool_name"), fields.mapping("tool_input")
        is_request = name == "PermissionRequest" and bool(tool)
        is_question = tool in self.questions
        kind, output = self.event_types.get(name, EventType.OTHER), fields.text_or_none("last_assistant_message")
        error = (output or fields.text("error_details") or fields.text("error")) if kind is EventType.FAILED else ""
        return HookEvent(
            kind=kind,
            name=name,
            session=fields.text("session_id"),
            turn=fields.text(self.turn_field),
            prompt=fields.text("prompt"),
            final_output=None if error else output,
            problem=error,
            outage=classify(error, code=fields.text("error")) if error else None,
            transcript=fields.text("transcript_path"),
            is_new=fields.text("source") in ("startup", "clear"),
            is_subagent=bool(fields.text("agent_id")),
            subagent=fields.text("agent_id"),
            call=_call_key(tool, None if is_question else arguments) if tool and name != "PreToolUse" else "",
            dialog=describe(tool, _NO_INPUT if arguments is None else arguments) if is_request else "",
            command=arguments.get("command") if is_request and arguments and tool in _SHELLS else None,
            is_decidable=is_request and arguments is not None and not is_question,
        )

    def accepts_context(self, event: HookEvent) -> bool:
        return event.name in self.context_events

    def context(self, event: HookEvent, text: str) -> bytes:
        return msgspec.json.encode(_Output(_Specific(event.name, text)))


def _call_key(tool: str, arguments: Mapping[str, Any] | None) -> str:
    """Identify a call by its content, since a request has no id. Codex omits `description` from the result."""
    content = {name: value for name, value in (arguments or {}).items() if name != "description"}
    return hashlib.blake2b(json.dumps([tool, content], sort_keys=True).encode(), digest_size=16).hexdigest()
