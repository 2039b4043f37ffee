"""Turn each of the daemon's messages into a prompt, and the program's updates into a result.

ACP describes a turn's text as preceding the response to its prompt, but requires that only after a cancellation. The
adapter assumes that order. Unless the program is known to keep it, the first answer waits longer for further text.
Once a program has sent text later, all its answers are marked. If an answer has already left, its recipient is warned.
"""

import collections
import json
import os
import subprocess
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple, Protocol

lazy import trio

from fleettrio._util.answers import MAX_BODY_BYTES, OUTPUT_LIMIT, fit_answer, omission, shorten
from fleettrio.acp.answer import Answer, text_of
from fleettrio.acp.connection import METHOD_NOT_FOUND, AgentError, Connection, Failure, Json, as_object
from fleettrio.acp.lines import LineReader, emit, record
from fleettrio.acp.sdk_records import SdkRecords
from fleettrio.core.model.outage import Outage
from fleettrio.integrations.acp.command import AcpCommand
from fleettrio.integrations.acp.errors import outage_of, quota_reset_ms
from fleettrio.integrations.harnesses.outages import classify
from fleettrio.integrations.harnesses.programs import mcp_command
lazy from fleettrio.acp.approvals import Approvals, Request, title_of
lazy from fleettrio.acp.session import LOG_IN, Session, open_session
lazy from fleettrio.integrations.acp.clients import (
    REFUSAL_NOTICE,
    SideChannel,
    extra_arguments,
    extra_variables,
    is_fleet_tool,
    is_subagent,
)

MAX_CALLS = 64
"""The limit for remembered tool calls, and for open permission requests."""
MAX_CALL_IDS = 1_024
QUIET_S = 0.25
"""How long the text must pause after the end of a turn. Some programs send its last chunks after their response."""
LATE_QUIET_S = 3.0
"""The same for a program that may do so. After this pause, a new message counts as the output of background work."""
ACTIVE_S = 2.0
"""The minimum interval between two `active` lines."""
RETRYING_S = 60.0
"""How long a program may retry within a turn before that counts as an outage."""
_STOP_PROBLEMS = {"end_turn": "", "max_tokens": OUTPUT_LIMIT}
_ORDINARY_STOPS = (*_STOP_PROBLEMS, "max_turn_requests", "cancelled")
LOST_FOR_MODEL = (
    "Your earlier conversation was lost when your program restarted. If the following message depends on it, say so"
    " in your answer instead of guessing."
)
LOST_FOR_SENDER = "[new conversation: the agent's program restarted and could not restore its earlier one]"
_MAY_BE_CUT = omission("the agent's program sends text after the end of its turns, so the end may be missing")
_MAX_PROBLEM = 10_000
_MAX_ERROR = 2_000
"""How much of the end of a failed turn's text is searched for an outage."""
_EXIT_S = 1.0
"""Timeout for the rest of the output after the program's exit, or for its exit after the output ends."""
Spawner = Callable[[Callable[[], Awaitable[object]]], None]
"""Runs a function in the background, for as long as the program lives."""
_Started = tuple[subprocess.Popen[bytes], int, int]
"""A program, with the descriptors of its input and its output."""
type _Kind = Callable[[Connection, AcpCommand, trio.Nursery], Adapter]


class _Translator(Protocol):
    @property
    def session(self) -> object: ...

    async def serve(self, saved: str) -> None: ...

    def handle(self, message: Json) -> None: ...


def run_adapter(command: AcpCommand, saved: str, kind: _Kind | None = None, argv: Sequence[str] = ()) -> None:
    """Run the program or `argv`, continuing the conversation `saved`, until that raises `Failure`."""
    argv = argv or [*command.argv, *extra_arguments(command.argv, mcp_command())]
    os.environ.update(extra_variables(argv, os.environ))
    started = _start(argv)
    trio.run(_serve, started, saved, lambda agent, nursery: (kind or Adapter)(agent, command, nursery), Connection)


def run_driver(
    argv: Sequence[str], saved: str, make: Callable[[Connection, Spawner], _Translator], dialect: type[Connection]
) -> None:
    """Do the same for a program with a protocol of its own."""
    started = _start(argv)
    trio.run(_serve, started, saved, lambda agent, nursery: make(agent, nursery.start_soon), dialect)


async def _serve(
    started: _Started, saved: str, make: Callable[[Connection, trio.Nursery], _Translator], dialect: type[Connection]
) -> None:
    process, requests, responses = started
    agent = dialect(trio.lowlevel.FdStream(requests), trio.lowlevel.FdStream(responses))
    async with trio.open_nursery() as nursery:
        adapter = make(agent, nursery)

        async def watch_exit() -> None:  # one of its children may hold its output open
            await trio.to_thread.run_sync(process.wait, abandon_on_cancel=True)
            nursery.cancel_scope.deadline = trio.current_time() + _EXIT_S

        nursery.start_soon(watch_exit)
        nursery.start_soon(adapter.serve, saved)
        await agent.read(adapter.handle)
        nursery.cancel_scope.cancel()
    with trio.move_on_after(_EXIT_S):
        await trio.to_thread.run_sync(process.wait, abandon_on_cancel=True)
    code = process.returncode
    ending = "closed its output" if code is None else f"exited with code {code}" if code >= 0 else f"got signal {-code}"
    raise Failure(f"the program {ending}" + ("" if adapter.session else " before it opened a session"))


def _start(argv: Sequence[str]) -> _Started:
    """Start the program from the main thread, unlike Trio: `bwrap --die-with-parent` dies with the starting thread."""
    (source, requests), (responses, sink) = os.pipe(), os.pipe()
    try:
        process = subprocess.Popen(argv, stdin=source, stdout=sink)
    except OSError as error:
        raise Failure(f"the program {argv[0]} cannot be started: {error.strerror}") from None
    os.close(source)
    os.close(sink)
    return process, requests, responses


def emit_result(answer: str, problem: str, outage: Outage | None) -> None:
    """End a turn."""
    record(f"[turn failed: {problem}]" if problem else "[turn ended]")
    answer = fit_answer(answer.encode("utf-8", "replace"), MAX_BODY_BYTES).decode()
    emit("result", text=answer, problem=shorten(problem.strip(), _MAX_PROBLEM), outage=outage)


class _Answered(NamedTuple):
    """A turn whose result was a success."""

    task: str
    asker: str
    at: float


class Adapter:
    """Translates between the daemon and one process of an ACP program."""

    _records_prompts = True

    def __init__(self, agent: Connection, command: AcpCommand, nursery: trio.Nursery) -> None:
        self._agent, self._command, self._nursery = agent, command, nursery
        self._approvals = Approvals(command, nursery)
        self.session: Session | None = None
        self._in_turn = self._is_cancelled = False
        self._is_idle = False
        """Whether the program has reported that it has nothing more to say in this turn, which ACP itself cannot."""
        self._answer, self._side = Answer(), SideChannel()
        self._sdk = SdkRecords()
        self._chunks = self._responses = self._quota_reset_ms = 0
        self._active_due = 0.0
        self._refused = ""
        """The title of the last call that was refused."""
        self._last_key = ""
        self._last_call: Json = {}
        """The latest call that the agent itself has started, with its key above."""
        self._task = ""
        """The short id of the latest message."""
        self._asker = ""
        """Who awaits the reply to that message, if anybody does."""
        self._is_collecting = False
        """Whether a turn's result has yet to be written."""
        self._answered: _Answered | None = None
        """The turn with the latest result, if that was a success and no further text has followed."""
        self._has_late_text = False
        """Whether text has followed the response in this turn. That is harmless if the turn has failed."""
        self._sends_late = False
        self._has_answered = False
        self._told: set[str] = set()
        """The senders that have had an answer since the conversation was lost."""
        self._untold = ""
        """The sender of the running turn's task, if it is not among them."""
        self._calls: dict[str, Json] = {}
        self._call_ids = collections.deque[str](maxlen=MAX_CALL_IDS)
        """The calls that have started, including those of earlier turns, which may still be running."""
        self._requests: dict[str, Request] = {}
        """The open permission requests, by their JSON-RPC id in JSON form."""

    async def serve(self, saved: str) -> None:
        """Open the session, and then act on the daemon's lines."""
        self.session = session = await open_session(self._agent, self._command, saved)
        await self._on_open(session)
        emit("ready", about=session.about)
        record(f"[{'continuing' if session.id == saved else 'new'} conversation with {session.about}]")
        if session.not_restored:
            emit("session", id=session.id, replaces=saved)
            notice = f"Started a new conversation, because {saved} could not be continued: {session.not_restored}"
            self._nursery.start_soon(self._approvals.tell, notice)
        async for line in LineReader(trio.lowlevel.FdStream(os.dup(0))):
            match json.loads(line):
                case {"type": "message", "id": task, "text": text} as message:
                    self._task = task
                    self._asker = asker = message.get("asker", "")
                    self._untold = asker if session.not_restored and asker not in self._told else ""
                    prompt = f"{LOST_FOR_MODEL}\n{text}" if self._untold else text
                    await self._nursery.start(self._run_turn, session, prompt)
                case {"type": "interrupt"} if self._in_turn or self._requests:
                    self._is_cancelled = True
                    await self._agent.send(method="session/cancel", params={"sessionId": session.id})
                    self._cancel_requests()
                case {"type": "decide", "request": named, "allow": allow}:
                    for request in self._requests.values():
                        if request.id == named:
                            request.close(request.option(allow=allow))

    async def _on_open(self, session: Session) -> None:
        await self._approvals.close_earlier()  # before a reply can be delivered as a prompt

    async def _run_turn(self, session: Session, text: str, *, task_status: trio.TaskStatus[None]) -> None:
        self._in_turn, self._is_cancelled, self._refused = True, False, ""
        self._answer, self._side = Answer(self._answer.message_id), SideChannel()
        self._is_collecting = True
        self._has_late_text = self._is_idle = False
        self._calls.clear()
        emit("began", interruptible=True)  # some programs send no update until the model answers
        emit("session", id=session.id)  # one without a prompt may not be restorable
        record(text if self._records_prompts else "[turn began]")
        task_status.started()
        outage = None
        reason = "error"
        try:
            end = await self._agent.call(
                "session/prompt", sessionId=session.id, prompt=[{"type": "text", "text": text}]
            )
            reason = str(end.get("stopReason"))
            problem = _STOP_PROBLEMS.get(reason, f"the agent stopped: {reason}")
        except AgentError as error:
            problem = f"{LOG_IN}: {error}" if error.needs_login else str(error) or "the agent reported an error"
            outage = outage_of(error.fields, problem, self._quota_reset_ms)
        self._in_turn = False
        self._cancel_requests()
        try:
            is_complete = self._is_idle and session.is_ordered and not (problem or self._may_send_late(session))
            seen = self._chunks if is_complete else -1
            while seen != self._chunks:
                seen = self._chunks
                await trio.sleep(LATE_QUIET_S if not problem and self._may_send_late(session) else QUIET_S)
                await trio.lowlevel.checkpoint()  # on a busy machine, the reader may have been woken just now too
        finally:  # the program may exit right after its response
            if reason not in _ORDINARY_STOPS and not self._answer.is_before_call:  # the text may be a provider's error
                outage = outage or self._side.outage or classify(self._answer.text[-_MAX_ERROR:].strip())
                problem = outage.text if outage and reason != "error" else problem
            if reason == "error" and not outage:
                problem = self._side.cause_or(problem)
            self._report(problem or self._side.problem, outage or self._side.outage)
            self._sdk.release()

    def _may_send_late(self, session: Session) -> bool:
        is_ordered = session.is_ordered or self._sdk.has_result
        is_untried = not (is_ordered or self._has_answered or self._is_cancelled or self._side.problem)
        return is_untried or self._sends_late or self._has_late_text

    def _report(self, problem: str, outage: Outage | None) -> None:
        """Write the turn's result. Text is not an answer if it only announced a call that was refused or failed."""
        answer, is_before_call = self._answer.text, self._answer.is_before_call
        if self._is_cancelled:
            answer, problem, outage = "", "interrupted", None
        elif outage:
            answer = ""  # some programs repeat the error as text
        elif self._refused and (problem or is_before_call or answer.strip() in ("", REFUSAL_NOTICE)):
            answer, problem = "", f"permission was refused for: {self._refused}"
        elif self._refused:
            answer += f"\n\n[permission was refused for: {self._refused}]"
        elif is_before_call and not problem and self._last_call.get("status") == "failed":
            problem = f"its last tool call failed: {title_of(self._last_call)}"
        if self._untold and answer and not problem:
            self._told.add(self._untold)
            answer = f"{LOST_FOR_SENDER}\n\n{answer}"
        self._is_collecting = False
        self._answered = None
        if not problem:
            self._answered = _Answered(self._task, self._asker, trio.current_time())
            self._has_answered = True
            self._sends_late |= self._has_late_text
            answer += _MAY_BE_CUT if answer and self._sends_late else ""
        emit_result(answer, problem, outage)

    def handle(self, message: Json) -> None:
        """Act on a request or notification from the program."""
        params, session = as_object(message.get("params")), self.session
        if self._is_own(params):
            was_retrying = self._side.retrying
            self._side.observe(message["method"], params)
            if self._side.retrying and not was_retrying:
                self._nursery.start_soon(self._watch_retries, self._side, self._responses)
        match message["method"]:
            case "session/request_permission" if "id" in message:
                self._on_permission_request(message["id"], params)
            case _ if "id" in message:
                self._nursery.start_soon(lambda: self._agent.send(id=message["id"], error=METHOD_NOT_FOUND))
            case "session/update" if session:  # until it is open, updates replay its history
                self._on_update(session, params)
            case "_claude/sdkMessage" if self._is_own(params):
                self._sdk.observe(as_object(params.get("message")), in_turn=self._in_turn)
            case "quota/status_update":
                self._quota_reset_ms = quota_reset_ms(params)
            case "$/cancel_request" if request := self._requests.get(json.dumps(params.get("requestId"))):
                request.withdraw()

    async def _watch_retries(self, side: SideChannel, responses: int) -> None:
        await trio.sleep(RETRYING_S)
        if self._in_turn and side is self._side and side.retrying and responses == self._responses:
            emit("retrying", outage=side.retrying)

    def _on_response(self) -> None:
        """Tell the daemon that the model works."""
        if self._in_turn:
            self._responses, self._side.retrying = self._responses + 1, None
            emit("responded")

    def _on_update(self, session: Session, params: Json) -> None:
        update, is_own = as_object(params.get("update")), self._is_own(params)
        self._report_activity(update, is_own=is_own)
        match update:
            case {"sessionUpdate": "agent_message_chunk", "content": dict(block)} if is_own and not is_subagent(update):
                self._chunks += 1
                is_answer = not self._side.takes(text := text_of(block))
                if is_answer and (self._in_turn or not self._sdk.is_in_next_turn):
                    self._on_text(text, update.get("messageId"))
                record(text, is_fragment=is_answer)
                if is_answer and self._side.retrying:  # otherwise it may be the text of an error
                    self._on_response()
            case {"sessionUpdate": "agent_thought_chunk"} if is_own and self._side.retrying:
                self._on_response()
            case {"sessionUpdate": "notice", "title": title}:
                record(f"[{update.get('severity')}] {title} {update.get('description') or ''}".rstrip())
            case {"sessionUpdate": "tool_call" | "tool_call_update"}:
                self._track(params, update)
            case {"sessionUpdate": "current_mode_update" | "config_option_update"} if is_own:
                session.observe(update)
                emit("ready", about=session.about)

    def _on_text(self, text: str, message_id: object) -> None:
        """Add a chunk to the answer, or report that it has come too late for that."""
        if self._is_collecting:
            self._answer.add(text, message_id)
            self._has_late_text |= bool(text.strip()) and not self._agent.awaits_response
            if self._answered and self._answer.has_earlier_text:
                self._sends_late = True
                self._warn_of_late_text(self._answered)
        elif self._answered and text.strip():
            is_same_message = bool(message_id) and message_id == self._answer.message_id
            self._sends_late |= is_same_message or trio.current_time() < self._answered.at + LATE_QUIET_S
            self._warn_of_late_text(self._answered)

    def _warn_of_late_text(self, turn: _Answered) -> None:
        """Tell the task's sender, once. The text itself is only recorded, because it may belong to another task."""
        self._answered = None
        if turn.asker:
            notice = omission(f"the agent wrote more after its turn for task {turn.task}; ask it to repeat its answer")
            self._nursery.start_soon(self._approvals.tell, notice.strip(), turn.asker)

    def _report_activity(self, update: Json, *, is_own: bool) -> None:
        """Report the work that may leave no other line. The agent's own text does, unless it only announces a retry."""
        kind = update.get("sessionUpdate")
        is_subagent_text = kind == "agent_message_chunk" and (is_subagent(update) or not is_own)
        is_step = kind in ("agent_thought_chunk", "tool_call") or update.get("status") in ("completed", "failed")
        if (is_step or is_subagent_text) and trio.current_time() >= self._active_due:
            self._active_due = trio.current_time() + ACTIVE_S
            emit("active")

    def _track(self, params: Json, update: Json) -> Json:
        """Merge what is known of a tool call, and return it. A permission request may give only its id."""
        key = f"{params.get('sessionId')}/{update.get('toolCallId')}"
        known = self._calls.pop(key, {})
        is_new = not known or update.get("sessionUpdate") == "tool_call"  # an id may be used again
        before = {} if is_new else known
        call = before | {name: value for name, value in update.items() if value is not None}
        call["_meta"] = as_object(before.get("_meta")) | as_object(update.get("_meta"))
        is_over = call.get("status") in ("completed", "failed")
        self._calls[key] = {"title": call.get("title"), "is_over": True} if is_over else call
        if len(self._calls) > MAX_CALLS:  # an open call may yet need permission, so a finished one goes first
            del self._calls[max(self._calls, key=lambda name: "is_over" in self._calls[name])]
        if self._starts_call(key, update, known) and self._is_own(params) and not is_subagent(call):
            self._on_response()
            self._answer.on_call()
            self._last_key = key
        if key == self._last_key:
            self._last_call = call
        if is_new or title_of(call) != title_of(before) or call.get("status") == "failed":
            record(f"[tool{' failed' if call.get('status') == 'failed' else ''}] {title_of(call)}")
        return call

    def _starts_call(self, key: str, update: Json, known: Json) -> bool:
        """Return whether an update or a permission request starts a call. Some programs repeat the start."""
        match update.get("sessionUpdate"):
            case "tool_call_update":
                return False
            case "tool_call":
                is_start = not known or "is_over" in known
            case _:
                is_start = not known and key not in self._call_ids
        if is_start:
            self._call_ids.append(key)
        return is_start

    def _is_own(self, params: Json) -> bool:
        return self.session is not None and params.get("sessionId") == self.session.id

    def _on_permission_request(self, number: object, params: Json) -> None:
        request = Request(self._track(params, as_object(params.get("toolCall"))), params.get("options"))
        key = json.dumps(number)
        if (self._in_turn and self._is_cancelled) or len(self._requests) >= MAX_CALLS or key in self._requests:
            request.withdraw()
        elif is_fleet_tool(request.call) and (option := request.option(allow=True)):
            request.close(option)
        else:
            self._requests[key] = request
            self._decide(request)
        self._nursery.start_soon(self._respond, number, request)

    def _decide(self, request: Request) -> None:
        self._approvals.open(request, self._task)

    async def _respond(self, number: object, request: Request) -> None:
        await self._approvals.wait(request)
        if self._requests.get(key := json.dumps(number)) is request:
            del self._requests[key]
        if self._in_turn and not request.is_allowed and not request.is_withdrawn:
            self._refused = title_of(request.call)
        chosen = request.chosen
        outcome = {"outcome": "selected", "optionId": chosen.get("optionId")} if chosen else {"outcome": "cancelled"}
        await self._agent.send(id=number, result={"outcome": outcome})

    def _cancel_requests(self) -> None:
        for request in self._requests.values():
            request.withdraw()
