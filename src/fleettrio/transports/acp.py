"""The transport for an ACP agent: a stream agent whose program is the adapter, `fleettrio.acp`.

It extends the `lines` dialect:

    stdin   {"type": "decide", "request": ID, "allow": true}
            {"type": "message", "asker": GID, ...}     who awaits the reply, and must learn of a lost conversation
    stdout  {"type": "ready", "about": TEXT}           the session is open; no message is delivered before
            {"type": "failed", "problem": TEXT}        the adapter exits, and its turn fails; may have an `outage`
            {"type": "session", "id": ID}              the conversation to continue after a restart; it `replaces`
                                                       one that could not be continued
            {"type": "blocked", "request": ID, "text": TEXT, "approvable": true}
            {"type": "unblocked", "request": ID, "allowed": true}
            {"type": "retrying", "outage": OBJECT}     the program has been trying its model again for some time
            {"type": "responded"}                      the model has called a tool, or ended such retries
            {"type": "active"}                         the model or a subagent has written, or a tool has ended
            {"type": "sdk", "record": OBJECT}          a `stream-json` record (`acp.sdk_records`)
            {"type": "note" or "text", "text": TEXT}   for `peek`: whole lines, or a fragment of the answer

A new daemon reads the running turn's lines again, and so finds its open permission requests.

Some programs read their login only when they start. After a turn has failed for want of one, the program is therefore
restarted just before its next message, and continues its conversation.
"""

import contextlib
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
import trio

from fleettrio.core.model.outage import LOGIN, Outage
from fleettrio.integrations.acp.command import SESSION_VARIABLE, AcpCommand
from fleettrio.schema.steering import DialogView
from fleettrio.transports.base import AgentState, NotReady, Reserved, Turn
from fleettrio.transports.child_process import MAX_NOTE
from fleettrio.transports.steering import SteeringError, check_complete
from fleettrio.transports.stream import POLL_S, StreamTransport
from fleettrio.transports.text.sanitise import error_line, one_line
from fleettrio.transports.text.stream_dialects import (
    LINES,
    MAX_PROBLEM,
    STREAM_JSON,
    encode_line,
    outage_in,
    parse_object,
)

DECIDE_S = 5.0
STARTING_POLL_S, IDLE_POLL_S = 0.1, 3.0


class _Request(msgspec.Struct):
    text: str
    is_approvable: bool
    is_allowed: bool | None = None


class AcpTransport(StreamTransport):
    """Keeps the adapter for `command` running. `session` is the conversation to continue, if any."""

    def __init__(self, command: AcpCommand, session: str, *, env: Mapping[str, str], cwd: str, folder: Path) -> None:
        words = msgspec.structs.replace(command, env={}).words()  # other users can read a command line
        argv = [sys.executable, "-P", "-m", "fleettrio.acp", *words]
        super().__init__(argv, env={**env, **command.env}, cwd=cwd, folder=folder, dialect=LINES)
        self._requests: dict[str, _Request] = {}
        self._has_model, self._has_failed = True, False
        self.session = session
        self.lost_session = ""
        """The latest conversation that the program could not continue."""
        self.problem = ""
        """Why the program last failed, until it is ready again."""
        self.outage: Outage | None = None
        """The outage for which the program cannot start, or is retrying within its turn."""
        self._has_stale_login = False

    def on_outage(self, outage: Outage | None) -> None:
        """Record the outage, if any, that the running program met last."""
        self._has_stale_login = outage is not None and outage.reason == LOGIN

    @property
    def about(self) -> str:
        """The program's name, version and mode. Empty while it is not ready."""
        return self._child.note if self._child.is_alive and not self._has_failed else ""

    @property
    def poll_interval_s(self) -> float:
        """The maximum interval between two state checks."""
        return STARTING_POLL_S if self._child.is_alive and not self.about else IDLE_POLL_S

    def glance(self) -> Reserved | None:
        found = super().glance()
        return found if self.about and not (self._requests or self._has_stale_login) else None

    async def reserve(self, when: str) -> Reserved | NotReady:
        found = await self._check_ready()
        if not self._has_stale_login or isinstance(found, NotReady) or self.work.running():
            return found
        self._is_ending, self._was_alive = True, False  # not a crash, so the restart is not delayed
        try:
            await self._child.end()
        finally:
            self._is_ending = False
        return await self._check_ready()

    async def current_request(self) -> DialogView | None:
        """Return the oldest open permission request. Its text is not sanitised."""
        await self._poll_output()
        requests = self._requests.items() if self.about else ()
        return next((DialogView(request=named, text=request.text) for named, request in requests), None)

    async def end_conversation(self) -> bool:
        """Also forget the session, so that the next adapter calls `session/new`."""
        if is_ended := await super().end_conversation():
            self.session = ""
        return is_ended

    async def decide(self, named: str, *, allow: bool, incomplete: bool = False) -> None:
        """Pass a decision to the adapter, and wait until it has applied it. Raises `SteeringError`."""
        if await self.current_request() is None:
            raise SteeringError("no-request", "it has no open permission request")
        if (request := self._requests.get(named)) is None:
            raise SteeringError("request-changed", "that request is closed, and it has another one open")
        if allow and not request.is_approvable:
            raise SteeringError("not-decidable", "it cannot be allowed just once; reply to its message instead")
        if allow and not incomplete:
            check_complete(request.text)
        with trio.move_on_after(DECIDE_S):
            try:
                await self._child.write_line(encode_line({"type": "decide", "request": named, "allow": allow}))
            except OSError:
                raise SteeringError("no-request", "its program has exited") from None
            while request.is_allowed is None:
                await trio.sleep(POLL_S)
                await self._poll_output()
        if request.is_allowed is None:
            raise SteeringError("not-decidable", "its adapter did not confirm the decision")
        if request.is_allowed is not allow:
            raise SteeringError("no-request", "the request was closed first")

    async def _check_ready(self) -> Reserved | NotReady:
        if not self._child.is_alive and not self._is_ending:
            await self._child.end()  # the program may have outlived the adapter
        found = await super()._check_ready()
        if found.state is AgentState.UNKNOWN and isinstance(found, NotReady):
            self.problem = found.why
        if self.about:
            return NotReady(AgentState.BLOCKED, "the agent is waiting for a permission") if self._requests else found
        if self._is_ending:
            return found
        if self.problem or found.state is AgentState.GONE:
            return NotReady(AgentState.GONE, self.problem or "the agent's program exited", gone=True)
        return NotReady(AgentState.WORKING, "the agent's program is starting")

    def _start(self) -> None:
        self._requests.clear()
        self._has_failed = self._has_stale_login = False
        self._child.start(**{SESSION_VARIABLE: self.session})

    def _end_turn(self, turn: Turn) -> None:
        self.on_outage(turn.outage)
        self.outage = None
        super()._end_turn(turn)

    def _on_line(self, line: bytes, event: Mapping[str, Any]) -> None:
        match event:
            case {"type": "ready", "about": str(about)}:
                self.problem, self.outage = "", None
                with contextlib.suppress(OSError):  # the start of a turn saves it too
                    self._child.save_note(one_line(about, MAX_NOTE) or "unnamed")
            case {"type": "failed", "problem": str(problem)}:
                self._has_failed, self.problem = True, error_line(problem, MAX_PROBLEM)
                if self._child.in_turn:
                    self._end_turn(Turn(None, "error", self.problem))
                self.outage = outage_in(event)
            case {"type": "session", "id": str(session)} if "\0" not in session:
                self.session, self.lost_session = session, str(event.get("replaces", self.lost_session))
            case {"type": "blocked", "request": str(named), "text": str(text), "approvable": bool(is_approvable)}:
                self._requests[named] = _Request(text, is_approvable)
            case {"type": "unblocked", "request": str(named), "allowed": bool(allowed)} if named in self._requests:
                self._requests.pop(named).is_allowed = allowed
            case {"type": "sdk", "record": dict(record)}:
                self._follow_work(record)
                if self._is_unprompted and isinstance(turn := STREAM_JSON.decode(record), Turn):
                    self._end_turn(self._classified(turn, record))
            case {"type": "retrying"}:
                self.outage, self._has_responded = outage_in(event), False
            case {"type": "responded"}:
                self.outage, self._has_responded = None, True
            case _:
                super()._on_line(line, event)

    def _describe(self, lines: Sequence[bytes]) -> list[str]:
        parts = [""]
        for line in lines:
            match parse_object(line):
                case {"type": "text", "text": str(text)}:
                    parts[-1] += text
                case {"type": "note", "text": str(text)}:
                    parts += [text, ""]
        return [part for part in parts if part]
