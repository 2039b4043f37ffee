"""One of a run's agents, as the runner drives it through the daemon's socket. Every method is safe to repeat."""

import collections
import contextlib
import functools
import re
import time
from pathlib import Path
from typing import Any

import msgspec

from fleettrio._util import agent_trees
from fleettrio._util.process_trees import stamp_tree
from fleettrio.client.connection import CallFailed, Client
from fleettrio.errors import FleetTrioError
from fleettrio.integrations.harnesses.allowed import DECIDE
from fleettrio.integrations.harnesses.mode_dialogs import is_optional
from fleettrio.integrations.harnesses.outages import classify
from fleettrio.runs.model.states import PROVIDER_OUTAGES
from fleettrio.schema.asks import Answer
from fleettrio.schema.base import Empty
from fleettrio.schema.fleet import Status
from fleettrio.schema.messages import Ack, InboxMessage, MessageView, Pull, Pulled, Wait, Waited
from fleettrio.schema.sends import Reply, Send
from fleettrio.schema.spawns import Permit, Spawn, Stop
from fleettrio.schema.steering import Decide, DialogView, Interrupt, Peek, Peeked

DIALOG_S = 20.0
"""How long a dialog that cannot be denied may stay, since it may be a question that is on its way to the runner."""
START_S = 600.0
STOP_S = 120.0
BUSY_S = 60.0
"""The deadlines of a start, of a stop, and of a peek that the daemon is too busy for. A start has the profile's too."""
_PEEK_S = 1.0
_REPLY_S = 30.0
_STATUS_S = 5.0
"""How often to ask for the daemon's status, which is costly in a large fleet."""
_LIFETIME_S = 14 * 86_400
_NOBODY = "0" * 32
_SESSION_ENDED = "session-ended"
_PAUSED = "paused"
_UNDELIVERED = ("waiting", "held")
_NEEDS_OPERATOR = ("paused", "loop")
_STORE_INCIDENTS = ("corrupt", "rolled-back", "recreated")
"""The reasons for which the check `store` goes on failing while the store works."""
_LOGIN_SCREEN = r"(?i)\b(log|sign)[ -]?in\b"
_START_OUTAGES = {"max": "agent-limit"} | {reason: reason for reason in PROVIDER_OUTAGES}
_UNKNOWN_AGENT = ("no-such-agent", "no-such-recipient", "recipient-gone", "not-a-person", "not-yours")
"""The last two mean that someone else's agent has the name."""

_questions: collections.defaultdict[str, list[str]] = collections.defaultdict(list)
"""The answered questions that each agent has yet to report. All threads share one inbox, so any may fetch them."""


class AgentError(FleetTrioError):
    """The bus refused or failed an operation. The reason is `paused` if the obstacle concerns the whole host."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


class Progress(msgspec.Struct, kw_only=True):
    """The state of a task that an agent was sent."""

    answer: str | None = None
    is_incomplete: bool = False
    failure: str = ""
    """The bus's reason, if the task has ended without an answer."""
    detail: str = ""
    outage: str = ""
    """Why the open task cannot proceed: `usage-limit`, `overloaded`, `login`, `credit` or `paused`.

    The last covers every obstacle of the host, such as suspended delivery.
    """
    until: int = 0
    """The end of the outage in Unix milliseconds, if known. It is also set if an outage has ended the task."""
    active_at: int = 0
    is_delivered: bool = True
    denied: list[str] = []
    questions: list[str] = []
    """The last two have only what this call has dealt with."""


class Agent:
    """For use by one thread. Methods raise `AgentError`, or `ConnectionLost` or `DaemonMissing`."""

    def __init__(self, socket: Path, token: str, name: str, profile: str, cwd: Path) -> None:
        self._connect = functools.partial(Client.connect, socket, token)
        self._client: Client | None = None
        self._spawn = Spawn(profile=profile, name=name, cwd=str(cwd))
        self._tree = agent_trees.agent_tree(name, str(cwd))
        self._start_outage = ""
        self._healthy_until = 0.0
        self._undecidable: DialogView | None = None
        self._undecidable_at = 0.0

    def start(self, permit: Permit) -> None:
        """Start the agent, unless it is running."""
        self._spawn.permit = permit
        self._start_outage = ""
        if _is_running(self._peek()):
            return
        self.end()
        try:
            self._control("spawn", self._spawn, START_S)
        except AgentError as error:
            self._start_outage = _START_OUTAGES.get(error.reason) or _outage_in(str(error))
            raise

    def outage(self) -> str:
        """Return the outage that made the last start fail or ask, or "". Call it before `end`."""
        if self._start_outage or not (peeked := self._peek(lines=40)):
            return self._start_outage
        if peeked.unavailable:
            return peeked.unavailable.reason
        if not peeked.dialog or peeked.dialog.request:
            return ""
        screen = _describe(peeked)
        return _outage_in(screen) or ("login" if re.search(_LOGIN_SCREEN, screen) else "")

    def question(self) -> str:
        """Return the first-run dialog or login at which the agent stands, or "" if it can take a task."""
        peeked = self._peek(lines=40)
        if peeked and peeked.dialog and is_optional(peeked.dialog.text):
            self._refuse(peeked.dialog)
            peeked = self._peek(lines=40)
        if peeked is None or not _is_running(peeked):
            raise AgentError(_SESSION_ENDED, f"{self._spawn.name} has exited")
        return _describe(peeked) if peeked.dialog else ""

    def processes(self) -> list[str]:
        """Identify the agent's processes, for `end_leftovers`."""
        return agent_trees.processes_of(self._tree)

    def end_leftovers(self, earlier: list[str]) -> None:
        """End what the agent has started since `processes` returned `earlier`, except for its client."""
        if not agent_trees.end_leftovers(self._tree, earlier, self._connection.welcome.pid):
            raise AgentError("not-stopped", f"cannot end the processes that {self._spawn.name} has started")

    def send(self, text: str, key: str) -> str:
        """Send a task in the agent's conversation, once for each key. Return its id."""
        self._empty_inbox()  # from then on, it listens for questions
        stamp_tree(self._tree)  # a client in a terminal, or with a stream, starts without the stamp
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
        try:
            self._follow(msg_id, deadline, progress)
        except AgentError as error:
            if error.reason != _PAUSED:
                raise
            if progress.answer is None and not progress.failure:
                progress.outage = _PAUSED
                progress.detail = str(error)
                time.sleep(max(0.0, deadline - time.monotonic()))
        return progress

    def _follow(self, msg_id: str, deadline: float, progress: Progress) -> None:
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
            if not waited.done and (obstacle := self._hold_on(waited.messages[0])):
                progress.outage = _PAUSED
                progress.detail = obstacle
            has_news = progress.answer is not None or progress.failure or progress.denied or progress.questions
            if has_news or time.monotonic() >= deadline:
                return

    def end(self) -> None:
        """End the agent, if there is one, and all that it has started. Also close the connection."""
        try:
            self._control("stop", Stop(self._address), STOP_S)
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
            if not (waited.done and is_missing):
                return waited
            if time.monotonic() > deadline:
                if obstacle := self._host_obstacle(("store",)):
                    raise AgentError(_PAUSED, obstacle)
                return waited  # it is damaged
            time.sleep(0.05)

    def _hold_on(self, view: MessageView) -> str:
        """Say what holds up a task or its reply, unless the agent is at fault."""
        if view.wait_reason in _NEEDS_OPERATOR:
            return view.sentence
        is_undelivered = view.state in _UNDELIVERED
        if not is_undelivered and time.monotonic() < self._healthy_until:
            return ""
        obstacle = self._host_obstacle(("store", "clock") if is_undelivered else ("store",))
        self._healthy_until = 0.0 if obstacle else time.monotonic() + _STATUS_S
        return obstacle

    def _host_obstacle(self, names: tuple[str, ...]) -> str:
        """Describe the first of these checks of the daemon that fails. Either suspends delivery."""
        status: Status = self._call("status", Empty())
        failing = (check for check in status.checks if check.name in names and check.reason not in _STORE_INCIDENTS)
        return next((f"{check.detail}; {check.fix}" for check in failing), "")

    def _overdue(self, what: str, limit_s: float) -> AgentError:
        if obstacle := self._host_obstacle(("store", "clock")):
            return AgentError(_PAUSED, obstacle)
        return AgentError("timeout", f"{what} {self._spawn.name} took more than {limit_s:g} s; see `fleettrio logs`")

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
            progress.outage = _PAUSED
            progress.detail = f"{peeked.agent} was paused by {peeked.paused}"
        elif peeked.task and not peeked.turn:
            progress.detail = "its turn has ended, but a background command or a subagent is still running"
        with contextlib.suppress(AgentError):  # the dialog has closed meanwhile, or the next call tries again
            progress.denied += self._refuse(None if outage else peeked.dialog)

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
                self._call("answer", Answer(question.msg_id, DECIDE.encode()))
            else:
                self._call("reply", Reply(re=question.msg_id, body=DECIDE.encode()))

    def _peek(self, lines: int = 0) -> Peeked | None:
        deadline = time.monotonic() + BUSY_S
        while True:
            try:
                peeked: Peeked = self._call("peek", Peek(self._address, lines))
            except AgentError as error:
                if error.reason in _UNKNOWN_AGENT:
                    return None
                if error.reason != "busy":
                    raise
                if time.monotonic() > deadline:
                    raise self._overdue("the peek at", BUSY_S) from error
                time.sleep(_PEEK_S)
            else:
                return peeked

    def _control(self, method: str, params: Spawn | Stop, limit_s: float) -> None:
        """Send a request, and wait until it has been carried out."""
        deadline = time.monotonic() + limit_s
        wait = Wait([self._call(method, params).message.msg_id], "delivered", min(limit_s, _REPLY_S), questions=False)
        while not (waited := self._call("wait", wait)).done:
            if time.monotonic() > deadline:
                raise self._overdue(f"the {method} of", limit_s)
        view: MessageView = waited.messages[0]
        if view.state not in ("ready", "done"):
            raise _error(view.reason.removeprefix("spawn: ") or view.state, view.detail or view.sentence)

    def _call(self, method: str, params: msgspec.Struct) -> Any:
        try:
            return self._connection.call(method, params)
        except CallFailed as error:
            raise _error(error.reason, str(error)) from error

    @property
    def _connection(self) -> Client:
        self._client = self._client or self._connect()
        return self._client

    @property
    def _address(self) -> str:
        return f"{self._spawn.name}@{self._connection.welcome.host}"


def _error(reason: str, text: str) -> AgentError:
    return AgentError(_PAUSED if reason == "store" else reason, text)


def _outage_in(text: str) -> str:
    return outage.reason if (outage := classify(text)) else ""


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
    progress.is_delivered = view.state not in _UNDELIVERED
    if replies := waited.answers or waited.stored:
        progress.answer = replies[0].body.decode(errors="replace")
        progress.is_incomplete = replies[0].incomplete
    elif view.wait_reason == "away" or view.reason == "recipient-gone":
        progress.failure = _SESSION_ENDED
        progress.detail = "the agent has exited"
    elif waited.done:
        progress.failure = view.reason or "no answer"
        progress.detail = view.detail
