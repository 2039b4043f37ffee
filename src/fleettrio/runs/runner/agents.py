"""One of a run's agents, as the runner drives it through the daemon's socket. Every method is safe to repeat."""

from __future__ import annotations

import collections
import contextlib
import functools
import re
import time
from pathlib import Path
from typing import Any

import msgspec

from fleettrio.client.connection import CallFailed, Client
from fleettrio.errors import FleetTrioError
from fleettrio.integrations.harnesses.mode_dialogs import is_optional, lacks_automatic_mode
from fleettrio.schema.asks import Answer
from fleettrio.schema.messages import Ack, InboxMessage, MessageView, Pull, Pulled, Wait, Waited
from fleettrio.schema.runs import RunOptions
from fleettrio.schema.sends import Reply, Send
from fleettrio.schema.spawns import Permit, Spawn, Stop
from fleettrio.schema.steering import Decide, DialogView, Interrupt, Peek, Peeked

__all__ = ("Agent", "AgentError", "Progress")

DECIDE = b"Nobody can answer now. Decide by yourself, and state your assumption in your final message."
DIALOG_S = 20.0
"""How long a dialog that cannot be denied may stay, since it may be a question that is on its way to the runner."""
_PEEK_S = 1.0
_REPLY_S = 30.0
_LIFETIME_S = 14 * 86_400
_NOBODY = "0" * 32
_SESSION_ENDED = "session-ended"
_UNKNOWN_AGENT = ("no-such-agent", "no-such-recipient", "recipient-gone", "not-a-person", "not-yours")
"""The last two mean that someone else's agent has the name."""

_questions: collections.defaultdict[str, list[str]] = collections.defaultdict(list)
"""The answered questions that each agent has yet to report. All threads share one inbox, so any may fetch them."""


class AgentError(FleetTrioError):
    """The bus refused or failed an operation."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


class Progress(msgspec.Struct, kw_only=True):
    """The state of a task that an agent was sent."""

    answer: str | None = None
    failure: str = ""
    """The bus's reason, if the task has ended without an answer. With `mode-change`, start the agent again."""
    detail: str = ""
    outage: str = ""
    """Why the open task cannot proceed: `usage-limit`, `overloaded`, `login`, `credit` or `paused`."""
    until: int = 0
    """The end of the outage in Unix milliseconds, if known. It is also set if an outage has ended the task."""
    active_at: int = 0
    denied: list[str] = []
    questions: list[str] = []
    """The last two have only what this call has dealt with."""


class Agent:
    """For use by one thread. Methods raise `AgentError`, or `ConnectionLost` or `DaemonMissing`."""

    def __init__(self, socket: Path, token: str, name: str, profile: str, cwd: Path, options: RunOptions) -> None:
        self._connect = functools.partial(Client.connect, socket, token)
        self._client: Client | None = None
        commands = [command for command in (options.setup, options.check) if command]
        self._permit = Permit(commands, options.skip_permissions)
        self._spawn = Spawn(profile=profile, name=name, cwd=str(cwd), permit=self._permit)
        self._undecidable: DialogView | None = None
        self._undecidable_at = 0.0

    def start(self) -> None:
        """Start the agent, unless it is running."""
        if _is_running(self._peek()):
            return
        self.end()
        self._control("spawn", self._spawn)

    def question(self) -> str:
        """Return the first-run dialog or login at which the agent stands, or "" if it can take a task."""
        peeked = self._peek(lines=40)
        if peeked and peeked.dialog and is_optional(peeked.dialog.text):
            self._refuse(peeked.dialog)
            peeked = self._peek(lines=40)
        if peeked is None or not _is_running(peeked):
            raise AgentError(_SESSION_ENDED, f"{self._spawn.name} has exited")
        return _describe(peeked) if peeked.dialog else ""

    def send(self, text: str, key: str) -> str:
        """Send a task in the agent's conversation, once for each key. Return its id."""
        self._empty_inbox()  # from then on, it listens for questions
        body = text.encode(errors="replace")
        request = Send(to=[self._address], body=body, key=key, wants_reply=True, expires_s=_LIFETIME_S)
        try:
            sent = self._call("send", request)
        except AgentError as error:
            if error.reason != "key-conflict":
                raise
            # It went to an earlier agent of this name. A key's recipients are compared only if they exist.
            sent = self._call("send", msgspec.structs.replace(request, to=[_NOBODY]))
        return str(sent.messages[0].msg_id)

    def poll(self, msg_id: str, wait_s: float) -> Progress:
        """Wait for a task's outcome, while denying the agent's requests and answering its questions."""
        deadline = time.monotonic() + wait_s
        progress = Progress()
        while True:
            limit_s = max(0.0, min(_PEEK_S, deadline - time.monotonic()))
            waited = self._wait(msg_id, limit_s)
            _read_outcome(waited, progress)
            if waited.answers:
                self._call("ack", Ack([reply.msg_id for reply in waited.answers]))
            self._empty_inbox()
            asked = _questions[self._address]
            while asked:
                progress.questions.append(asked.pop(0))
                self._undecidable = None
            if progress.answer is None and (peeked := self._peek()):
                self._attend(peeked, progress)
            if waited.messages[0].wait_reason == "paused":  # the task, or its reply
                progress.outage = "paused"
            has_news = progress.answer is not None or progress.failure or progress.denied or progress.questions
            if has_news or time.monotonic() >= deadline:
                return progress

    def end(self) -> None:
        """End the agent, if there is one, and all that it has started. Also close the connection."""
        try:
            self._control("stop", Stop(self._address))
        except AgentError as error:
            if error.reason not in _UNKNOWN_AGENT:
                raise
        self._empty_inbox()
        _questions.pop(self._address, None)
        self._undecidable = None
        self.close()

    def close(self) -> None:
        """Close the connection, and leave the agent running. The next call opens another."""
        if self._client:
            self._client.close()
        self._client = None

    def _wait(self, msg_id: str, limit_s: float) -> Waited:
        """Wait once. A reply can be missing from the result while the daemon cannot store it."""
        deadline = time.monotonic() + _REPLY_S
        while True:
            waited: Waited = self._call("wait", Wait([msg_id], limit_s=limit_s, questions=False))
            is_missing = waited.messages[0].answered_by and not (waited.answers or waited.stored)
            if not (waited.done and is_missing) or time.monotonic() > deadline:  # or else it is damaged
                return waited
            time.sleep(0.05)

    def _attend(self, peeked: Peeked, progress: Progress) -> None:
        outage = peeked.unavailable
        progress.active_at = peeked.active_at
        progress.until = (outage.until or 0) if outage else 0
        progress.outage = ""
        if progress.failure:
            return
        if outage:
            progress.outage = outage.reason
            progress.detail = outage.text
        elif peeked.paused and not peeked.turn:
            progress.outage = "paused"
        elif self._permit.automatic and peeked.dialog and not peeked.dialog.text and self._lacks_automatic_mode():
            self._permit.automatic = False
            progress.failure = "mode-change"
            progress.detail = "its client's automatic mode does not work with this provider"
            return
        with contextlib.suppress(AgentError):  # the dialog has closed meanwhile, or the next call tries again
            progress.denied += self._refuse(None if outage else peeked.dialog)

    def _lacks_automatic_mode(self) -> bool:
        peeked = self._peek(lines=100)
        return peeked is not None and lacks_automatic_mode(peeked.output)

    def _refuse(self, dialog: DialogView | None) -> list[str]:
        """Deny a request, or interrupt the turn if its dialog stays. Return what was refused."""
        if dialog and dialog.request:
            self._call("deny", Decide(self._address, dialog.request))
            return [] if is_optional(dialog.text) else [dialog.text]
        if dialog != self._undecidable:
            self._undecidable = dialog
            self._undecidable_at = time.monotonic()
        if dialog and time.monotonic() - self._undecidable_at >= DIALOG_S and (peeked := self._peek(lines=20)):
            self._undecidable = None
            self._call("interrupt", Interrupt(self._address, peeked.turn))
            return [_describe(peeked)]
        return []

    def _empty_inbox(self) -> None:
        """Answer every question, and discard the rest. A wait finds its reply again in the store."""
        pulled: Pulled = self._call("pull", Pull(limit=200, listen=True))
        for message in pulled.messages:
            if message.kind == "ASK" or (message.kind == "SEND" and message.wants_reply):
                self._answer(message)
        if pulled.messages:
            self._call("ack", Ack([message.msg_id for message in pulled.messages]))

    def _answer(self, question: InboxMessage) -> None:
        _questions[question.sender].append(question.body.decode(errors="replace"))
        with contextlib.suppress(AgentError):  # it was withdrawn
            if question.kind == "ASK":
                self._call("answer", Answer(question.msg_id, DECIDE))
            else:
                self._call("reply", Reply(re=question.msg_id, body=DECIDE))

    def _peek(self, lines: int = 0) -> Peeked | None:
        while True:
            try:
                peeked: Peeked = self._call("peek", Peek(self._address, lines))
            except AgentError as error:
                if error.reason in _UNKNOWN_AGENT:
                    return None
                if error.reason != "busy":
                    raise
                time.sleep(_PEEK_S)
            else:
                return peeked

    def _control(self, method: str, params: Spawn | Stop) -> None:
        """Send a request, and wait until it has been carried out."""
        wait = Wait([self._call(method, params).message.msg_id], until="delivered", questions=False)
        while not (waited := self._call("wait", wait)).done:
            pass
        view: MessageView = waited.messages[0]
        if view.state not in ("ready", "done"):
            raise AgentError(view.reason.removeprefix("spawn: ") or view.state, view.detail or view.sentence)

    def _call(self, method: str, params: msgspec.Struct) -> Any:
        try:
            return self._connection.call(method, params)
        except CallFailed as error:
            raise AgentError(error.reason, str(error)) from error

    @property
    def _connection(self) -> Client:
        self._client = self._client or self._connect()
        return self._client

    @property
    def _address(self) -> str:
        return f"{self._spawn.name}@{self._connection.welcome.host}"


def _is_running(peeked: Peeked | None) -> bool:
    return peeked is not None and peeked.status not in ("away", "stopping")


def _describe(peeked: Peeked) -> str:
    return (
        (peeked.dialog.text if peeked.dialog else "")
        or re.sub(r"[\s─│╌]+", " ", peeked.output).strip()
        or "a dialog in its terminal"
    )


def _read_outcome(waited: Waited, progress: Progress) -> None:
    view = waited.messages[0]
    if replies := waited.answers or waited.stored:
        progress.answer = replies[0].body.decode(errors="replace")
    elif view.wait_reason == "away" or view.reason == "recipient-gone":
        progress.failure = _SESSION_ENDED
        progress.detail = "the agent has exited"
    elif waited.done:
        progress.failure = view.reason or "no answer"
        progress.detail = view.detail
