"""The base of the drivers of Claude Code and Codex: the line protocol with the daemon, and the state of a turn."""

import abc
import json
import os
import time

lazy import trio

from fleettrio.acp.adapter import ACTIVE_S, RETRYING_S, Spawner, emit_result
from fleettrio.acp.connection import METHOD_NOT_FOUND, AgentError, Connection, Failure, Json
from fleettrio.acp.headless.supervisor import Supervisor
from fleettrio.acp.lines import LineReader, emit, record
from fleettrio.core.model.outage import LOGIN, USAGE_LIMIT, Outage
from fleettrio.ids import WallMs
from fleettrio.integrations.harnesses.outages import classify

OPEN_S = 120.0
METERED = "an API key, billed by the token"


class Driver(abc.ABC):
    """Translates between the daemon and one process of a client. It ignores the events that it does not know."""

    def __init__(self, agent: Connection, supervisor: Supervisor, spawn: Spawner) -> None:
        self._agent = agent
        self._supervisor = supervisor
        self._spawn = spawn
        self.session = ""
        """The id of the conversation, once it is open."""
        self._in_turn = False
        self._active_due = 0.0
        self._retrying_since: float | None = None
        self._has_responded = False
        self._limit: Outage | None = None
        """A usage limit at which the provider still responds. Until its reset, no turn starts."""

    @abc.abstractmethod
    def handle(self, message: Json) -> None:
        """Act on a request or notification from the client."""

    @abc.abstractmethod
    async def _open(self, saved: str) -> str:
        """Make sure that the client can work, set `session`, and return the client's name and version."""

    @abc.abstractmethod
    async def _prompt(self, text: str) -> None:
        """Start a turn. `handle` ends it."""

    @abc.abstractmethod
    async def _interrupt(self) -> None:
        """Ask the client to end its turn."""

    async def serve(self, saved: str) -> None:
        """Open the conversation, and then act on the daemon's lines. Raises `Failure`."""
        try:
            with trio.fail_after(OPEN_S):
                emit("ready", about=await self._open(saved))
        except trio.TooSlowError:
            raise Failure(f"the client did not open a conversation within {OPEN_S:g} s; try --terminal") from None
        except AgentError as error:
            raise Failure(f"the client cannot open a conversation: {error}", classify(str(error))) from None
        async for line in LineReader(trio.lowlevel.FdStream(os.dup(0))):
            match json.loads(line):
                case {"type": "message", "text": text}:
                    self._in_turn = True
                    self._has_responded = False
                    emit("began", interruptible=True)
                    emit("session", id=self.session)
                    record("[turn began]")  # `peek` shows the task itself
                    await self._begin(text)
                case {"type": "interrupt"} if self._in_turn:
                    self._spawn(self._interrupt)

    async def _begin(self, text: str) -> None:
        if self._limit and _is_in_force(self._limit):
            self._finish("", self._limit.text, self._limit)
            return
        self._limit = None
        try:
            await self._prompt(text)
        except AgentError as error:
            self._finish("", str(error) or "the client refused the prompt", classify(str(error)))

    def _stop_at(self, limit: Outage | None) -> None:
        """End the client's work if it has reached such a limit."""
        if limit and _is_in_force(limit):
            self._limit = limit
            self._spawn(self._interrupt)

    def _finish(self, answer: str, problem: str, outage: Outage | None) -> None:
        self._in_turn = False
        self._retrying_since = None
        emit_result(answer, problem, outage)

    def _respond(self, request: Json, **response: object) -> None:
        self._spawn(lambda: self._agent.send(id=request["id"], **response))

    def _refuse_unknown(self, request: Json) -> None:
        self._respond(request, error=METHOD_NOT_FOUND)

    def _on_output(self) -> None:
        """Tell the daemon that a model works."""
        if self._retrying_since is not None or not self._has_responded:
            emit("responded")
        elif trio.current_time() >= self._active_due:
            self._active_due = trio.current_time() + ACTIVE_S
            emit("active")
        self._retrying_since = None
        self._has_responded = True

    def _on_retry(self, outage: Outage | None) -> None:
        """Report an outage once the client has been trying its model again for some time."""
        if self._retrying_since is None:
            self._retrying_since = trio.current_time()
        if outage and self._in_turn and trio.current_time() - self._retrying_since >= RETRYING_S:
            emit("retrying", outage=outage)


def _is_in_force(limit: Outage) -> bool:
    return not limit.until or limit.until > 1_000 * time.time()


def no_login(client: str, command: str) -> Failure:
    text = f"{client} is not logged in; run `{command}` on its host"
    return Failure(text, Outage(LOGIN, text))


def no_model(client: str, model: str, offered: list[str]) -> Failure:
    return Failure(f"{client} lacks the model {model}; choose another with --model, such as {', '.join(offered)}")


def usage_limit(resets_at: int, *, is_paid: bool) -> Outage:
    """Describe a subscription's limit. `resets_at` is in Unix seconds, or 0."""
    text = "the usage limit is reached"
    if resets_at:
        text += time.strftime(", and resets at %Y-%m-%d %H:%M:%S UTC", time.gmtime(resets_at))
    if is_paid:
        text += "; --overage goes on with paid extra usage"
    return Outage(USAGE_LIMIT, text, WallMs(1_000 * resets_at))
