"""A transport that types into a program in a terminal, independent of the multiplexer.

    check the screen → paste → wait for the paste to appear → check again → press Enter → wait for a turn

Invariants:

1. Before the first byte, the terminal is checked twice: by `reserve`, and by `deliver` under the terminal's lock. If
   the checks disagree, the outcome is `nothing-written`.
2. Enter is pressed only while the text is visible in the composer (the input box), identified by its nonce or the
   program's label for a paste. A dialog would discard the paste and treat Enter as approval. The multiplexer repeats
   this check if it can. If the paste does not appear, a dialog opens (even an unrecognised one), the pane enters copy
   mode or the composer is cleared, the outcome is `unconfirmed` and Enter is not pressed.
3. The outcome is `submitted` only if the screen or the prompt hook shows that a turn started. Failing that, the other
   form of Enter is tried once, provided that the text is still in the composer. The paste is never repeated.
4. Nothing is typed at a shell prompt, because the shell would execute it. A program without a harness description may
   not have been started yet, so its messages stay queued; any other agent is considered to have exited. Messages also
   stay queued for a suspended agent, which is not in the foreground.
5. A working agent (`when` is `now`) can at best queue the text, so the outcome is `unconfirmed` (mid-turn) unless its
   prompt hook reports the text.
6. A program without bracketed paste gets a one-line notice, and only if that fits the terminal's line buffer.
7. A paste that a crash has left in the composer is submitted by the next daemon. As a draft, it would block all others.
"""

import collections
import contextlib
import os
import re
import weakref
from collections.abc import Callable
from typing import Protocol, runtime_checkable

import msgspec
import trio

from fleettrio._util.backoff import Backoff
from fleettrio._util.observe import failpoint
from fleettrio.panes.foreground import MAX_CANONICAL_LINE, foreground, is_canonical_mode
from fleettrio.panes.terminal import EnterForm, Screen, TerminalError
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady, Reserved, Text
from fleettrio.transports.first_run import answer, question_on
from fleettrio.transports.harness import Harness, Reading, not_ready, read_screen
from fleettrio.transports.keys import KeyInterrupter, View
from fleettrio.transports.nonces import PromptConfirmations
from fleettrio.transports.steering import SteeringError, UnreadableOutput

__all__ = (
    "SteerableTerminal",
    "Terminal",
    "TerminalSnapshot",
    "TerminalTransport",
    "enter_blocked_reason",
    "interpret_screen",
)

FIRST_POLL_S, POLL_S = 0.003, 0.05
"""The shortest and the longest polling interval. Taking a snapshot costs about as long as the shortest."""
ECHO_GROWTH = 1.1
"""The interval grows slowly while waiting for the paste to appear, because only that wait delays the message."""
HOOK_TIMEOUT_S = 2.0
"""How long to wait for the prompt hook after the text has left a working agent's composer."""
OTHER_FORM: dict[EnterForm, EnterForm] = {"Enter": "C-m", "C-m": "Enter"}
ENTER_NOT_PRESSED = "Enter was not pressed"
"""Ends the detail of a delivery that was abandoned after the paste."""

_locks: weakref.WeakValueDictionary[tuple[str, str], trio.Lock] = weakref.WeakValueDictionary()
"""One lock per terminal, shared by all transports that write to it."""


class TerminalSnapshot(msgspec.Struct, frozen=True):
    """A terminal's screen and foreground program at one instant. Take a new snapshot before each write."""

    screen: Screen
    reading: Reading
    generation: str
    at_shell_prompt: bool
    takes_lines: bool
    is_in_front: bool
    """Whether the agent's program is in the foreground. True if that cannot be determined."""

    @property
    def is_open(self) -> bool:
        """Whether keystrokes would reach the agent."""
        facts = self.screen.facts
        return self.is_in_front and not (facts.dead or facts.in_mode or facts.input_disabled)

    @property
    def takes_enter(self) -> bool:
        """Whether Enter would reach the composer rather than approve a dialog."""
        return self.is_open and self.reading.state is not AgentState.BLOCKED

    def holds(self, mark: str, harness: Harness) -> bool:
        """Return whether the composer contains the text identified by `mark`.

        A long text can push the prompt off the screen, in which case the whole screen is searched.
        """
        draft = self.reading.draft
        if draft is None:
            return mark in "".join(self.screen.lines)
        pasted = harness.pasted
        # A narrow pane may break the line inside the mark.
        return mark in draft.replace("\n", "") or (pasted is not None and pasted.search(draft) is not None)

    def word_of(self, mark: str, harness: Harness) -> str:
        """Return a word that is visible within one row while the text is in the composer, or "" if there is none."""
        if harness.composer_is_last_line:  # these lines were joined, but multiplexers search row by row
            return ""
        if any(mark in line for line in self.screen.lines):
            return mark
        pasted = harness.pasted and harness.pasted.search(self.reading.draft or "")
        words = re.findall("[A-Za-z]{4,}", pasted[0]) if pasted else []
        return max(words, key=len, default="")

    def words(self) -> collections.Counter[str]:
        """Count the lines of text, ignoring prompts, bullets and indentation, so that a moved line is not new."""
        bare = (re.sub(r"^\W+", "", line) for line in self.screen.lines)
        return collections.Counter(line for line in bare if line)


def interpret_screen(screen: Screen, harness: Harness, program: int) -> TerminalSnapshot:
    """Interpret `screen` for `harness`. `program` is the agent's pid, or 0 if unknown."""
    facts = screen.facts
    front = foreground(facts)
    generation = f"{facts.pane}/{facts.pid}/{front.group}"
    reading = read_screen(harness, screen)
    is_in_front = not program or front.group in (0, _group_of(program))
    return TerminalSnapshot(
        screen, reading, generation, front.at_shell_prompt, is_canonical_mode(facts.tty), is_in_front
    )


def enter_blocked_reason(look: TerminalSnapshot | None) -> str:
    """Explain why Enter can no longer be pressed."""
    if look is None:
        return "the pane was closed"
    if look.screen.facts.dead or look.at_shell_prompt:
        return "the program exited"
    if not look.is_in_front:
        return "another program moved to the foreground"
    if look.screen.facts.in_mode:
        return "the pane entered copy mode"
    if look.screen.facts.input_disabled:
        return "input to the pane was disabled"
    return "a dialog opened" if look.reading.state is AgentState.BLOCKED else "the text is no longer visible"


def _group_of(pid: int) -> int:
    """Return the process group of `pid`, or 0 if the process does not exist."""
    try:
        return os.getpgid(pid)
    except OSError:
        return 0


class Terminal(Protocol):
    """The operations that a multiplexer must provide to read and type into one terminal.

    Every method can raise `TerminalError`, whose `may_have_run` indicates whether bytes may have been written.
    """

    @property
    def name(self) -> str:
        """A stable, unique name that is shown to users, such as `pane %3`."""

    async def look(self, *, joined: bool) -> Screen | None:
        """Return a snapshot of the terminal, or None if it no longer exists. `joined` merges wrapped rows."""

    async def paste(self, data: bytes, *, framed: bool) -> bool:
        """Paste `data`, bracketed if `framed` and the program supports it. Return False if nothing was written."""

    async def press(self, form: EnterForm, shown: str) -> bool:
        """Press Enter and return whether it was pressed. If possible, do so only while `shown` is on the screen."""


@runtime_checkable
class SteerableTerminal(Terminal, Protocol):
    """A terminal whose agent can be interrupted, and whose scrollback can be read."""

    async def send_key(self, key: str) -> bool:
        """Press `Escape`, `Down` or a control key such as `C-c`, and return whether it was pressed."""

    async def history(self, lines: int) -> str:
        """Return the screen, after up to `lines` lines of scrollback."""


class TerminalTransport:
    """A transport called `name` that types into `terminal`, where `harness` runs.

    `born` is the pid of the terminal's initial process; if None, it is taken from the first snapshot. `program` is the
    agent's pid if a shell started it, or 0 if unknown. `echoes` supplies confirmations from the agent's prompt hook.
    """

    wakes = True

    def __init__(
        self,
        name: str,
        terminal: Terminal,
        harness: Harness,
        *,
        born: int | None = None,
        program: int = 0,
        echoes: PromptConfirmations | None = None,
    ) -> None:
        self.name = name
        self._terminal = terminal
        self._harness = harness
        self._lock = _locks.setdefault((name, terminal.name), trio.Lock())
        self._pane_pid = born
        self._program = program
        self._confirmations = echoes
        self._last_state = AgentState.UNKNOWN

    async def state(self) -> AgentState:
        """Return the agent's state. While the terminal is unreadable, return the last one (initially `unknown`)."""
        with contextlib.suppress(TerminalError):
            self._last_state = self._check_ready(await self._snapshot(), "now").state
        return self._last_state

    async def reserve(self, when: str) -> Reserved | NotReady:
        """Check whether a message can be delivered at `when`, without writing anything."""
        try:
            snapshot = await self._snapshot()
        except TerminalError as error:
            return NotReady(AgentState.UNKNOWN, str(error))
        return self._check_ready(snapshot, when)

    async def deliver(self, reserved: Reserved, text: Text) -> Delivery:
        """Paste `text` and submit it. Takes at most twice the harness's `echo_s` plus twice its `turn_s`."""
        async with self._lock:
            try:
                snapshot = await self._snapshot()
            except TerminalError as error:
                return Delivery.nothing(str(error))
            # A working agent can only have been reserved with `now`.
            readiness = self._check_ready(snapshot, "now" if reserved.state is AgentState.WORKING else "idle")
            if isinstance(readiness, NotReady):
                return Delivery.nothing(readiness.why)
            if readiness.generation != reserved.generation:
                return Delivery.nothing("another program has taken over the terminal since the readiness check")
            assert snapshot is not None  # a missing terminal is reported as not ready
            return await self._paste_and_submit(text, snapshot)

    async def finish_paste(self, short_id: str) -> Delivery:
        """Submit a message that an earlier daemon has pasted, if it is still in the composer of the idle agent."""
        async with self._lock:
            try:
                snapshot = await self._snapshot()
                is_idle = self._check_ready(snapshot, "now").state is AgentState.IDLE
                if is_idle and snapshot and snapshot.reading.draft and snapshot.holds(short_id, self._harness):
                    return await self._submit(short_id, trio.Event(), mid_turn=False)
            except TerminalError as error:
                return Delivery.unconfirmed(str(error))
        return Delivery.nothing("the message is not in the input box")

    async def close(self) -> None:
        """Do nothing: this transport holds no resources."""

    async def output(self, lines: int) -> str:
        """Return the agent's screen. A terminal that another program has taken over shows nothing of the agent."""
        try:
            snapshot = await self._snapshot()
            if snapshot is None or self._check_ready(snapshot, "now").state is AgentState.GONE:
                return ""
            if not snapshot.is_in_front:
                return ""
            if isinstance(self._terminal, SteerableTerminal):
                return (await self._terminal.history(lines)).rstrip()
            return "\n".join(snapshot.screen.lines).rstrip()
        except TerminalError as error:
            raise UnreadableOutput(str(error)) from error

    async def interrupt(self, is_running: Callable[[], bool], *, is_blocked: bool = False) -> None:
        """End the turn with the harness's keys (see `transports.keys`)."""
        async with self._lock:
            try:
                await KeyInterrupter(self, self._harness, is_running, is_blocked=is_blocked).run()
            except TerminalError as error:
                raise SteeringError("not-interrupted", str(error)) from error

    async def first_run_question(self) -> str:
        """Return the question that the program shows before its first prompt, or ""."""
        with contextlib.suppress(TerminalError, SteeringError):
            return question_on(await self.view(), self._harness) if self._harness.first_run else ""
        return ""

    async def answer_first_run(self, *, allow: bool) -> None:
        """Answer that question (see `transports.first_run`). Raises `SteeringError`."""
        async with self._lock:
            try:
                await answer(self, lambda: self._terminal.press(self._harness.enter, ""), self._harness, allow=allow)
            except TerminalError as error:
                raise SteeringError("not-decidable", str(error)) from error

    async def is_loading(self) -> bool:
        with contextlib.suppress(TerminalError, SteeringError):
            return self._harness.loading is not None and (await self.view()).shows(self._harness.loading)
        return False

    async def view(self) -> View:
        snapshot = await self._snapshot()
        found = self._check_ready(snapshot, "now")
        why = found.why if isinstance(found, NotReady) else ""
        if snapshot is None or found.state is AgentState.GONE:
            raise SteeringError("recipient-gone", why)
        obstacle = why if snapshot.at_shell_prompt or not snapshot.is_open else ""
        if snapshot.takes_lines and self._harness.interrupt_key == "Escape":
            obstacle = obstacle or "the program reads whole lines, so Escape would become part of its next input"
        return View(snapshot.reading.state, snapshot.reading.draft, "\n".join(snapshot.screen.lines), obstacle)

    async def send_key(self, key: str) -> bool:
        if not isinstance(self._terminal, SteerableTerminal):
            raise SteeringError("not-interruptible", f"the {self.name} transport cannot press keys")
        return await self._terminal.send_key(key)

    async def send_command(self, command: str) -> None:
        if await self._terminal.paste(command.encode(), framed=self._harness.bracketed_paste):
            await self._submit(command, trio.Event(), mid_turn=False)

    async def _paste_and_submit(self, text: Text, snapshot: TerminalSnapshot) -> Delivery:
        if self._harness.alters(text.framed):
            text = msgspec.structs.replace(text, framed=text.tagged_notice)
        send_body = self._accepts_body(text, snapshot)
        data, mark = (text.framed, text.nonce) if send_body else (text.notice, text.short_id)
        if snapshot.takes_lines and len(data.encode()) > MAX_CANONICAL_LINE:
            return Delivery.nothing(f"the text exceeds the terminal's limit of {MAX_CANONICAL_LINE} bytes per line")
        try:
            if not await self._terminal.paste(data.encode(), framed=self._harness.bracketed_paste):
                return Delivery.nothing("the terminal closed, entered copy mode or had its input disabled")
        except TerminalError as error:
            return Delivery.unconfirmed(str(error)) if error.may_have_run else Delivery.nothing(str(error))
        failpoint("R5-pasted", msg_id=text.short_id)
        confirmed = self._confirmations.expect(mark) if self._confirmations else trio.Event()
        try:
            return await self._submit(mark, confirmed, mid_turn=snapshot.reading.state is AgentState.WORKING)
        except TerminalError as error:
            return Delivery.unconfirmed(f"after the paste: {error}")

    def _accepts_body(self, text: Text, snapshot: TerminalSnapshot) -> bool:
        if snapshot.takes_lines or snapshot.screen.facts.takes_brackets is False:
            return False
        return self._harness.bracketed_paste and len(text.framed.encode()) <= self._harness.max_bytes

    async def _submit(self, mark: str, confirmed: trio.Event, *, mid_turn: bool) -> Delivery:
        """Submit the pasted text that contains `mark`: wait for it to appear, press Enter, and wait for a turn."""
        pasted = await self._poll_until(
            self._harness.echo_s,
            lambda snapshot: not snapshot.takes_enter or snapshot.holds(mark, self._harness),
            ECHO_GROWTH,
        )
        if pasted is None:
            return Delivery.unconfirmed(f"the paste did not appear in the input box; {ENTER_NOT_PRESSED}")
        # Output that changes by itself, such as a clock or a spinner, does not indicate a turn.
        ready, quiet = await self._settle(pasted, until_stable=self._harness.output_is_evidence and not mid_turn)
        first = self._harness.enter
        for form in (first, OTHER_FORM[first]):
            if ready is None or ready.at_shell_prompt or not ready.takes_enter:
                return Delivery.unconfirmed(f"{enter_blocked_reason(ready)}; {ENTER_NOT_PRESSED}")
            if not ready.holds(mark, self._harness):
                return Delivery.unconfirmed(f"the text is no longer in the input box; {ENTER_NOT_PRESSED}")
            if not await self._terminal.press(form, ready.word_of(mark, self._harness)):
                return Delivery.unconfirmed(f"{enter_blocked_reason(await self._snapshot())}; {ENTER_NOT_PRESSED}")
            began = await self._poll_until(self._harness.turn_s, self._turn_detector(ready, quiet, confirmed))
            if began is not None:
                return await self._outcome(began, confirmed, mid_turn=mid_turn)
            ready = await self._snapshot()
        return Delivery.unconfirmed("no turn was observed after pressing both Enter and C-m")

    async def _settle(self, snapshot: TerminalSnapshot, *, until_stable: bool) -> tuple[TerminalSnapshot | None, bool]:
        """Give the program time to process the paste. Return a new snapshot and whether the screen is stable.

        With `until_stable`, wait up to the harness's `echo_s` for the screen to stop changing.
        """
        deadline = trio.current_time() + self._harness.echo_s
        while True:
            await trio.sleep(self._harness.settle_s)
            latest = await self._snapshot()
            is_stable = latest is not None and latest.words() == snapshot.words()
            if latest is None or is_stable or not until_stable or trio.current_time() >= deadline:
                return latest, is_stable
            snapshot = latest

    async def _outcome(self, began: TerminalSnapshot, confirmed: trio.Event, *, mid_turn: bool) -> Delivery:
        if self._confirmations is not None and mid_turn:
            with trio.move_on_after(HOOK_TIMEOUT_S):
                await confirmed.wait()
        if confirmed.is_set():
            return Delivery(DeliveryOutcome.SUBMITTED)
        if not began.takes_enter:
            return Delivery.unconfirmed(f"{enter_blocked_reason(began)} as Enter was pressed")
        if mid_turn:
            return Delivery.unconfirmed("mid-turn: the message was submitted while the agent was working")
        return Delivery(DeliveryOutcome.SUBMITTED)

    def _turn_detector(
        self, ready: TerminalSnapshot, quiet: bool, confirmed: trio.Event
    ) -> Callable[[TerminalSnapshot], bool]:
        """Return a predicate that is true once a turn has started since `ready`, or waiting has become pointless."""

        def test(snapshot: TerminalSnapshot) -> bool:
            if confirmed.is_set() or not snapshot.takes_enter or snapshot.reading.draft == "":
                return True
            if snapshot.reading.state is AgentState.WORKING and ready.reading.state is not AgentState.WORKING:
                return True
            if (
                self._harness.composer_is_last_line
                and snapshot.reading.draft is None
                and ready.reading.draft is not None
            ):
                return True
            return self._harness.output_is_evidence and quiet and bool(snapshot.words() - ready.words())

        return test

    def _check_ready(self, snapshot: TerminalSnapshot | None, when: str) -> Reserved | NotReady:
        """Decide from a snapshot whether a message may be typed now."""
        if snapshot is None:
            return NotReady(AgentState.GONE, f"the {self._terminal.name} does not exist", gone=True)
        facts, reading = snapshot.screen.facts, snapshot.reading
        if facts.dead:
            return NotReady(AgentState.GONE, f"the program in {self._terminal.name} has exited", gone=True)
        if self._pane_pid != facts.pid:
            return NotReady(AgentState.GONE, f"another program was started in {self._terminal.name}", gone=True)
        if snapshot.at_shell_prompt and self._harness.bracketed_paste:
            return NotReady(
                AgentState.GONE, f"the agent has exited: {self._terminal.name} is at a shell prompt", gone=True
            )
        if snapshot.at_shell_prompt:
            return NotReady(AgentState.UNKNOWN, "the pane is at a shell prompt; start the agent there")
        if not snapshot.is_in_front:
            return NotReady(AgentState.UNKNOWN, f"another program is in the foreground of {self._terminal.name}")
        if facts.in_mode:
            return NotReady(reading.state, "the pane is in copy mode")
        if facts.input_disabled:
            return NotReady(reading.state, "input to the pane is disabled (tmux select-pane -e enables it)")
        return not_ready(reading.state, reading.draft, when) or Reserved(snapshot.generation, reading.state)

    async def _snapshot(self) -> TerminalSnapshot | None:
        screen = await self._terminal.look(joined=self._harness.composer_is_last_line)
        if screen is None:
            return None
        if self._pane_pid is None:
            self._pane_pid = screen.facts.pid
        return interpret_screen(screen, self._harness, self._program)

    async def _poll_until(
        self, timeout_s: float, test: Callable[[TerminalSnapshot], bool], growth: float = 2.0
    ) -> TerminalSnapshot | None:
        """Poll until a snapshot passes `test`. Return None on timeout; raise `TerminalError` if the terminal closes."""
        backoff = Backoff(POLL_S, first_s=FIRST_POLL_S, growth=growth)
        with trio.move_on_after(timeout_s):
            while True:
                snapshot = await self._snapshot()
                if snapshot is None:
                    raise TerminalError(f"the {self._terminal.name} was closed", may_have_run=True)
                if test(snapshot):
                    return snapshot
                await backoff.pause()
        return None
