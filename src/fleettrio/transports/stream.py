"""A transport for a long-running program that reads one JSON line per message, such as `claude -p` or a script.

1. Only one turn runs at a time. From a message until its result line the agent is working and nothing is delivered,
   regardless of `when`.
2. The outcome is `submitted` once the program reports the start or end of a turn or, in the `lines` dialect, has read
   the message.
3. A readiness check starts the program if it is not running. If it exits, its current turn fails and the agent is away
   until the restart. The restart delay doubles with each exit in quick succession, up to a minute.
4. The program outlives the daemon (see `transports.child_process`). It is terminated when the agent is detached or its
   command changes.
5. An interrupt asks the program to end its turn. If it does not support that, or takes longer than `GRACE_S`, it is
   terminated and restarted.
6. Until a turn that has ended is committed, nothing is delivered and the program is not restarted.
7. Claude Code starts a turn by itself when background work ends, and delivery waits briefly for it. If a message
   crosses it all the same, the result is not its own.
"""

import contextlib
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
import trio

from fleettrio._util.backoff import Backoff
from fleettrio._util.observe import failpoint, get_logger
from fleettrio.errors import ConfigError
from fleettrio.ids import MsgId
from fleettrio.integrations.harnesses.final_message import FinalMessage
from fleettrio.integrations.harnesses.stream_errors import StreamErrors, is_response
from fleettrio.integrations.harnesses.stream_work import StreamWork, ends_nothing, is_unprompted
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady, Reserved, Text, Turn
from fleettrio.transports.child_process import ChildProcess, OutputOverflow
from fleettrio.transports.process import find_program
from fleettrio.transports.steering import SteeringError
from fleettrio.transports.text.stream_dialects import STREAM_JSON, Dialect, TurnStarted, oversized_result, parse_object

TURN_S = 10.0
"""How long to wait for a sign that the program has accepted a message."""
MIN_RESTART_DELAY_S, MAX_RESTART_DELAY_S = 1.0, 60.0
POLL_S = 0.02
GRACE_S = 3.0
REPEAT_S = 0.5
"""Claude Code acknowledges but ignores an interrupt that arrives before its turn has started."""
_MAX_DESCRIBED_LINES = 1_000
_MAX_FINISHED_TURNS = 64
"""Maximum number of finished turns kept until `turns_over` collects them."""
_UNCOMMITTED = "the result of the agent's previous turn is not stored yet"

log = get_logger("stream")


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
        self._has_model = dialect is STREAM_JSON
        self._turn_s = turn_s
        self._finished: list[Turn] = []
        self._reported_end: int | None = None
        """The end of the turns that `turns_over` has returned, until they are committed."""
        self._received = self._child.inherited
        self._unconfirmed: tuple[MsgId, ...] = ()
        """The messages of the running turn, while the program has shown no sign of them."""
        self._final, self._errors = FinalMessage(), StreamErrors()
        self._has_responded = False
        self.work = StreamWork()
        self._is_briefed = False
        self._is_unprompted = False
        """Whether the program has started the running turn by itself."""
        self._was_alive = self._child.is_alive
        self._started_at = float("-inf")
        self._restart_delay_s, self._not_before = MIN_RESTART_DELAY_S, float("-inf")
        self._began = False
        self._accepts_interrupt = dialect is STREAM_JSON
        self._is_writing = self._is_interrupting = self._is_ending = False
        self._last_end = ""
        """How the latest turn ended."""
        self._hold = ""
        self.problem = ""
        """Why the agent is away, if that is known."""

    def hold(self, why: str) -> None:
        """Never start the program, unless `why` is empty. One that is already running continues."""
        self._hold = why

    def take_briefing(self) -> bool:
        """Return, once for each process and each compaction, that a model has yet to be told how to answer tasks."""
        is_due, self._is_briefed = not self._is_briefed, True
        return is_due and self._has_model

    def take_response(self) -> bool:
        """Return whether the model has produced output since the previous call."""
        has_responded, self._has_responded = self._has_responded, False
        return has_responded

    async def state(self) -> AgentState:
        """Process new output and return the agent's state, starting the program if it is not running."""
        found = await self._check_ready()
        return found.state

    async def reserve(self, when: str) -> Reserved | NotReady:
        return await self._check_ready()

    def glance(self) -> Reserved | None:
        overflowed = not self._read_output()
        if overflowed or not self._child.is_alive or self._child.in_turn or self.work.expects_turn:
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
        if self._child.turn_end is not None:
            return Delivery.nothing(_UNCOMMITTED)
        line = self._dialect.encode(text)
        try:
            self._child.begin_turn(text.ids, line)
        except OSError as error:
            return Delivery.nothing(f"cannot write the program's state file: {error.strerror}")
        failpoint("R5-turn-recorded")
        self._began, self._accepts_interrupt = False, self._dialect is STREAM_JSON
        written = False
        with trio.move_on_after(self._turn_s):
            try:
                self._is_writing = True
                await self._child.write_line(line)
                written = True
            except OSError as error:
                return Delivery.unconfirmed(f"the program exited during delivery: {error.strerror}")
            finally:
                self._is_writing = False
            return await self._await_turn()
        self._unconfirmed = text.ids if written else ()
        failure = "was sent the message but did not start a turn" if written else "did not read the message"
        return Delivery.unconfirmed(f"the program {failure} within {self._turn_s:g} s")

    def received(self) -> tuple[MsgId, ...]:
        received, self._received = self._received, ()
        return received

    def turns_over(self) -> list[Turn]:
        finished, self._finished, self._reported_end = self._finished, [], self._child.turn_end
        return finished

    def commit_turns(self) -> None:
        turn_end, self._reported_end = self._reported_end, None
        try:
            if turn_end is not None:
                self._child.commit(turn_end)
        except OSError as error:  # harmless: the next daemon would merely report these turns again
            log.warning("cannot save the program's state", program=self._program, problem=str(error))

    async def output(self, lines: int) -> str:
        """Return the program's recent output in readable form, followed by the end of its standard error."""
        output, errors = await trio.to_thread.run_sync(self._child.tails)
        described = self._describe(output)
        if errors.strip():
            last_errors = errors.decode("utf-8", "replace").splitlines()[-(lines // 4 + 1 if described else lines) :]
            described += ["[standard error]", *last_errors]
        return "\n".join(described)

    def output_files(self) -> list[Path]:
        return [self._child.output_file]

    def _describe(self, lines: Sequence[bytes]) -> list[str]:
        return [text for line in lines[-_MAX_DESCRIBED_LINES:] if (text := self._dialect.describe(line))]

    async def interrupt(self, is_running: Callable[[], bool]) -> None:
        """End the turn. One that completes before the program sees the request keeps its result."""
        await self._poll_output()
        if not (is_running() and self._child.in_turn):
            raise SteeringError("turn-over", "its turn has already ended")
        self._is_interrupting = True
        try:
            if self._accepts_interrupt:
                with trio.move_on_after(GRACE_S), contextlib.suppress(OSError):
                    await self._request_interrupt()
            if self._child.in_turn:
                self._is_ending, self._was_alive = True, False  # not a crash, so the restart is not delayed
                self._end_turn(Turn(None, "error"))
                await self._child.end()
        finally:
            self._is_interrupting = self._is_ending = False
        if self._last_end != "interrupt":
            raise SteeringError("turn-over", "its turn has already ended")

    async def _request_interrupt(self) -> None:
        due = trio.current_time()
        while self._child.in_turn and self._child.is_alive:
            if trio.current_time() >= due and not self._is_writing:
                due = trio.current_time() + REPEAT_S
                await self._child.write_line(self._dialect.encode_interrupt())
            await trio.sleep(POLL_S)
            await self._poll_output()

    async def end_conversation(self) -> bool:
        """Terminate an idle program, so that the next readiness check starts it afresh. Return whether it was idle."""
        await self._poll_output()
        if self._child.in_turn or self._child.turn_end is not None:
            return False
        self._is_ending, self._was_alive = True, False  # not a crash, so the restart is not delayed
        try:
            await self._child.end()
        finally:
            self._is_ending = False
        return True

    async def end(self) -> None:
        """Terminate the program and delete its files."""
        await self._child.end()
        self._child.remove_files()

    async def close(self) -> None:
        """Do nothing: the program keeps running."""

    async def _await_turn(self) -> Delivery:
        backoff = Backoff(POLL_S)
        while True:
            is_alive = self._child.is_alive
            await self._poll_output()
            has_read = self._dialect is not STREAM_JSON and self._child.has_read_input()
            if self._began or not self._child.in_turn or has_read:
                return Delivery(DeliveryOutcome.SUBMITTED, self._program, saw_work=True)
            if not is_alive:
                return Delivery.unconfirmed("the program exited before starting a turn")
            await backoff.pause()

    async def _check_ready(self) -> Reserved | NotReady:
        if self._child.has_fragment:
            self._child.has_fragment = self._was_alive = False  # not a crash, so the restart is not delayed
            await self._child.end()
        generation, is_alive = self._child.generation, self._child.is_alive  # first: it may answer and exit at once
        await self._poll_output()
        if self._is_ending:
            return NotReady(AgentState.WORKING, "the agent's program is being terminated")
        if not (is_alive if generation == self._child.generation else self._child.is_alive):
            return self._restart()
        self._was_alive = True
        if self._child.in_turn:
            return NotReady(AgentState.WORKING, "the agent is working on an earlier message")
        if self.work.expects_turn:
            return NotReady(AgentState.IDLE, "the agent is about to continue after its background work")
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
        if self._child.in_turn:  # also if it exited while no daemon ran
            self._end_turn(Turn(None, "error"))
        if self._hold:
            self.problem = self._hold
            return NotReady(AgentState.GONE, self._hold, gone=True)
        if now < self._not_before:
            wait_s = self._not_before - now
            return NotReady(AgentState.GONE, f"the program exited and will restart in {wait_s:.0f} s", gone=True)
        if self._child.turn_end is not None:
            return NotReady(AgentState.WORKING, _UNCOMMITTED)
        if find_program(self._program, self._cwd, self._path) is None:
            return NotReady(AgentState.UNKNOWN, f"the program {self._program} was not found or is not executable")
        try:
            self._start()
        except OSError as error:
            return NotReady(AgentState.UNKNOWN, f"{self._program} could not be started: {error.strerror}")
        self.work, self._is_briefed = StreamWork(), False
        log.info("program started", program=self._program, process=self._child.generation)
        self._was_alive, self._started_at = True, now
        return Reserved(self._child.generation, AgentState.IDLE)

    def _start(self) -> None:
        self._child.start()

    async def _poll_output(self) -> None:
        """Process new output, and terminate the program if it has exceeded the output limit."""
        while (is_within_limit := self._read_output()) and self._child.has_unread_output:
            await trio.lowlevel.checkpoint()
        if not is_within_limit:
            log.warning("terminating a program that exceeded the output limit", program=self._program)
            if self._child.in_turn:
                self._end_turn(Turn(None, "error", "the program was ended because it wrote too much output"))
            await self._child.end()

    def _read_output(self) -> bool:
        """Process new output. Return False if the program has exceeded the output limit."""
        try:
            for line in self._child.lines():
                self._on_line(line, parse_object(line))
        except OutputOverflow:
            return False
        except OSError as error:
            log.warning("cannot read the program's output", program=self._program, problem=str(error))
        return True

    def _on_line(self, line: bytes, event: Mapping[str, Any]) -> None:
        if self._dialect is STREAM_JSON:
            self._final.observe(event)
            self._errors.observe(event)
            self._has_responded |= is_response(event)
            self._follow_work(event)
        match self._dialect.decode(event) or oversized_result(line):
            case Turn() if ends_nothing(event) or (is_unprompted(event) and not self._is_unprompted):
                self._final = FinalMessage()
            case Turn() as turn if self._child.in_turn:
                if turn.words and (whole := self._final.whole(turn.words.decode())):
                    turn = msgspec.structs.replace(turn, words=whole.encode("utf-8", "replace"))
                self._confirm()
                self._end_turn(self._classified(turn, event) if self._dialect is STREAM_JSON else turn)
            case TurnStarted(is_interruptible):
                self._began = True
                self._confirm()
                self._accepts_interrupt |= is_interruptible

    def _classified(self, turn: Turn, result: Mapping[str, Any]) -> Turn:
        """Add the outage, if any, that has caused a `stream-json` result."""
        return msgspec.structs.replace(turn, outage=self._errors.outage(result, turn.detail)) if turn.detail else turn

    def _follow_work(self, record: Mapping[str, Any]) -> None:
        if record.get("subtype") == "init" and not self._child.in_turn and self.work.may_start_turn:
            self._child.in_turn = self._is_unprompted = True
        self._is_briefed &= record.get("subtype") != "compact_boundary"
        self.work.observe(record, in_turn=self._child.in_turn)

    def _confirm(self) -> None:
        if self._unconfirmed:
            self._received, self._unconfirmed = self._unconfirmed, ()

    def _end_turn(self, turn: Turn) -> None:
        self._child.end_turn()
        self._unconfirmed = ()
        if self._is_interrupting and turn.how == "error":
            turn = Turn(None, "interrupt")
        self._last_end, self._final, self._is_unprompted = turn.how, FinalMessage(), False
        self._errors = StreamErrors()
        if (running := self.work.running()) is not None:
            turn = msgspec.structs.replace(turn, work=self.work.take(), running=running)
        self._finished = [*self._finished, turn][-_MAX_FINISHED_TURNS:]
