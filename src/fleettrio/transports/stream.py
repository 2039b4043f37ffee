"""A transport for a long-running program that reads one JSON line per message, such as `claude -p` or a script.

1. Only one turn runs at a time. From a message until its result line the agent is working and nothing is delivered,
   regardless of `when`.
2. The outcome is `submitted` once the program reports the start or end of a turn or, in the `lines` dialect, has read
   the message.
3. A readiness check starts the program if it is not running. If it exits, its current turn fails and the agent is away
   until the restart. The restart delay doubles with each exit in quick succession, up to a minute.
4. The program outlives the daemon (see `transports.child_process`). It is terminated when the agent is detached or its
   command changes.

There are two dialects, both with one JSON object per line. `stream-json` is that of `claude -p --input-format
stream-json --output-format stream-json --verbose`. `lines` is for custom scripts:

    stdin   {"type": "message", "id": "9c41d2aa", "text": "the framed message"}
    stdout  {"type": "began"}                             the turn has started (optional)
            {"type": "result", "text": "final output"}    the turn has ended; `"error": true` marks a failure

All other output is ignored.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol

import msgspec
import trio

from fleettrio._util.observe import get_logger
from fleettrio.errors import ConfigError
from fleettrio.transports.backoff import Backoff
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady, Reserved, Text, Turn
from fleettrio.transports.child_process import ChildProcess, OutputOverflow
from fleettrio.transports.process import find_program

__all__ = ("LINES", "STREAM_JSON", "Dialect", "StreamTransport", "TurnStarted", "dialect_of")

MAX_RESULT_CHARS = 48 * 1024
"""Longer final output is cut from the front, because its end usually contains the conclusion."""

TURN_S = 10.0
"""How long to wait for a sign that the program has accepted a message."""
MIN_RESTART_DELAY_S, MAX_RESTART_DELAY_S = 1.0, 60.0
POLL_S = 0.02
_MAX_FINISHED_TURNS = 64
"""Maximum number of finished turns kept until `turns_over` collects them."""

log = get_logger("stream")


class TurnStarted(msgspec.Struct, frozen=True):
    """The program reported that a turn has started or is in progress."""


class Dialect(Protocol):
    """The line protocol that a program uses on its standard input and output."""

    def encode(self, text: Text) -> bytes:
        """Encode a message as one input line."""

    def decode(self, line: bytes) -> TurnStarted | Turn | None:
        """Parse one output line, returning None if it is irrelevant. Never raises."""


class _Lines:
    def encode(self, text: Text) -> bytes:
        return _encode_line({"type": "message", "id": text.short_id, "text": text.framed})

    def decode(self, line: bytes) -> TurnStarted | Turn | None:
        event = _parse_object(line)
        match event.get("type"):
            case "began":
                return TurnStarted()
            case "result":
                return _turn(event.get("text"), failed=event.get("error", False))
        return None


class _StreamJson:
    def encode(self, text: Text) -> bytes:
        content = [{"type": "text", "text": text.framed}]
        return _encode_line({"type": "user", "message": {"role": "user", "content": content}})

    def decode(self, line: bytes) -> TurnStarted | Turn | None:
        event = _parse_object(line)
        match event.get("type"):
            case "result":
                return _turn(event.get("result"), failed=event.get("is_error", False))
            case "system" | "assistant" | "user" | "stream_event":
                return TurnStarted()
        return None


LINES: Dialect = _Lines()
STREAM_JSON: Dialect = _StreamJson()


def dialect_of(name: str) -> Dialect:
    """Return the dialect selected by the `stream` key of a harness file."""
    return STREAM_JSON if name == "stream-json" else LINES


def _encode_line(message: object) -> bytes:
    return json.dumps(message, ensure_ascii=False).encode() + b"\n"


def _parse_object(line: bytes) -> dict[str, Any]:
    """Parse a line as a JSON object, tolerating lone surrogates. Return {} for anything else."""
    try:
        event = json.loads(line)
    except (ValueError, RecursionError):
        return {}
    return event if isinstance(event, dict) else {}


def _turn(output: object, *, failed: object) -> Turn:
    text = output if isinstance(output, str) else ""
    is_malformed = output is not None and not isinstance(output, str)
    return Turn(
        text[-MAX_RESULT_CHARS:].encode("utf-8", "replace") or None, "error" if failed or is_malformed else "done"
    )


class StreamTransport:
    """Keeps `argv` (without a shell) running in `cwd` with exactly `env`. Its files are stored in `folder`."""

    name = "stream"
    wakes = True

    def __init__(
        self,
        argv: Sequence[str],
        *,
        env: Mapping[str, str],
        cwd: str,
        folder: Path,
        dialect: Dialect,
        turn_s: float = TURN_S,
    ) -> None:
        if not argv:
            raise ConfigError(["no command was given for a stream agent"], hint="attach it with --command … --stream")
        self._program, self._cwd, self._path = argv[0], cwd, env.get("PATH")
        self._child = ChildProcess(argv, env=env, cwd=cwd, folder=folder)
        self._dialect = dialect
        self._turn_s = turn_s
        self._finished: list[Turn] = []
        self._was_alive = self._child.is_alive
        self._started_at = float("-inf")
        self._restart_delay_s, self._not_before = MIN_RESTART_DELAY_S, float("-inf")
        self._began = False

    async def state(self) -> AgentState:
        """Process new output and return the agent's state, starting the program if it is not running."""
        found = await self._check_ready()
        return found.state

    async def reserve(self, when: str) -> Reserved | NotReady:
        return await self._check_ready()

    def glance(self) -> Reserved | None:
        overflowed = not self._read_output()
        if overflowed or not self._child.is_alive or self._child.in_turn:
            return None
        return Reserved(self._child.generation, AgentState.IDLE)

    async def deliver(self, reserved: Reserved, text: Text) -> Delivery:
        """Write the message and wait up to `turn_s` for the program to accept it.

        If cancelled after the first byte, either the whole message has been written or the program is terminated.
        """
        if not self._child.is_alive or self._child.generation != reserved.generation:
            return Delivery.nothing("the program has exited since the readiness check")
        if self._child.in_turn:
            return Delivery.nothing("the program has received another message since the readiness check")
        try:
            self._child.begin_turn()
        except OSError as error:
            return Delivery.nothing(f"cannot write the program's state file: {error.strerror}")
        self._began = False
        written = False
        with trio.move_on_after(self._turn_s):
            try:
                await self._child.write_line(self._dialect.encode(text))
                written = True
            except OSError as error:
                return Delivery.unconfirmed(f"the program exited during delivery: {error.strerror}")
            return await self._await_turn()
        failure = "was sent the message but did not start a turn" if written else "did not read the message"
        return Delivery.unconfirmed(f"the program {failure} within {self._turn_s:g} s")

    def turns_over(self) -> list[Turn]:
        finished, self._finished = self._finished, []
        return finished

    async def end(self) -> None:
        """Terminate the program and delete its files."""
        await self._child.end()
        self._child.remove_files()

    async def close(self) -> None:
        """Do nothing: the program keeps running."""

    async def _await_turn(self) -> Delivery:
        backoff = Backoff(POLL_S)
        while True:
            finished_before = len(self._finished)
            await self._poll_output()
            has_read = self._dialect is not STREAM_JSON and self._child.has_read_input()
            if self._began or len(self._finished) > finished_before or has_read:
                return Delivery(DeliveryOutcome.SUBMITTED, self._program, saw_work=True)
            if not self._child.is_alive:
                return Delivery.unconfirmed("the program exited before starting a turn")
            await backoff.pause()

    async def _check_ready(self) -> Reserved | NotReady:
        await self._poll_output()
        if not self._child.is_alive:
            return self._restart()
        self._was_alive = True
        if self._child.in_turn:
            return NotReady(AgentState.WORKING, "the agent is working on an earlier message")
        return Reserved(self._child.generation, AgentState.IDLE)

    def _restart(self) -> Reserved | NotReady:
        """Handle a program that is not running: record its exit once, and restart it after the backoff delay."""
        now = trio.current_time()
        if self._was_alive:
            self._was_alive = False
            lived_long = now - self._started_at > MAX_RESTART_DELAY_S
            self._restart_delay_s = MIN_RESTART_DELAY_S if lived_long else self._restart_delay_s
            self._not_before, self._restart_delay_s = (
                now + self._restart_delay_s,
                min(self._restart_delay_s * 2, MAX_RESTART_DELAY_S),
            )
            if self._child.in_turn:
                self._end_turn(Turn(None, "error"))
        if now < self._not_before:
            wait_s = self._not_before - now
            return NotReady(AgentState.GONE, f"the program exited and will restart in {wait_s:.0f} s", gone=True)
        if find_program(self._program, self._cwd, self._path) is None:
            return NotReady(AgentState.UNKNOWN, f"the program {self._program} was not found or is not executable")
        try:
            self._child.start()
        except OSError as error:
            return NotReady(AgentState.UNKNOWN, f"{self._program} could not be started: {error.strerror}")
        log.info("program started", program=self._program, process=self._child.generation)
        self._was_alive, self._started_at = True, now
        return Reserved(self._child.generation, AgentState.IDLE)

    async def _poll_output(self) -> None:
        """Process new output, and terminate the program if it has exceeded the output limit."""
        while (is_within_limit := self._read_output()) and self._child.has_unread_output:
            await trio.lowlevel.checkpoint()
        if not is_within_limit:
            log.warning("terminating a program that exceeded the output limit", program=self._program)
            await self._child.end()

    def _read_output(self) -> bool:
        """Process new output. Return False if the program has exceeded the output limit."""
        try:
            for line in self._child.lines():
                match self._dialect.decode(line):
                    case Turn() as turn:
                        if self._child.in_turn:
                            self._end_turn(turn)
                    case None:
                        continue
                    case _:
                        self._began = True
        except OutputOverflow:
            return False
        except OSError as error:
            log.warning("cannot read the program's output", program=self._program, problem=str(error))
        return True

    def _end_turn(self, turn: Turn) -> None:
        try:
            self._child.end_turn()
        except OSError as error:  # harmless: the next daemon would merely process the end of this turn again
            log.warning("cannot save the program's state", program=self._program, problem=str(error))
        self._finished = [*self._finished, turn][-_MAX_FINISHED_TURNS:]
