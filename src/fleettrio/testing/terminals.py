"""Transport contract fixtures for transports that type into a terminal.

`TmuxBench` is the fixture for tmux. For another multiplexer, subclass `TerminalAgent` to define how to press keys, read
the screen, and stop or replace the program.
"""

import abc
import os
import secrets
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from fleettrio.testing.agents.room import StandIn, TmuxRoom, composer, until
from fleettrio.testing.bench import TERMINAL, Situation
from fleettrio.transports.base import Transport
from fleettrio.transports.harness import Harness, load_harness
from fleettrio.transports.tmux import TmuxTransport

__all__ = ("OPTIONS", "TerminalAgent", "TmuxBench", "harness_for")

OPTIONS: dict[Situation, tuple[str, ...]] = {
    Situation.IDLE: (),
    Situation.WORKING: ("--mode", "working", "--hold"),
    Situation.DRAFT: ("--draft", "half typed"),
    Situation.DIALOG: ("--mode", "dialog"),
    Situation.DEAF: ("--swallow", "99"),
    Situation.LINES: ("--no-paste",),
}
"""The options that start `fleettrio.testing.agents.composer` in each situation."""
TIMEOUT_S = 60.0


def harness_for(situation: Situation, known: Harness | None = None) -> Harness:
    """Return the fake agent's harness description, or `known`, with timings suitable for tests.

    The settle time is short because the fake agent is fast. The timeouts are long to allow for a busy machine.
    """
    known = known or load_harness("line" if situation is Situation.LINES else "script")
    turn_s = 0.4 if situation is Situation.DEAF else TIMEOUT_S
    return msgspec.structs.replace(known, settle_s=0.06, echo_s=TIMEOUT_S, turn_s=turn_s)


class TerminalAgent(abc.ABC):
    """A fake agent in a terminal that writes its events to `log`."""

    def __init__(self, log: Path) -> None:
        self._logs = [log]

    @abc.abstractmethod
    def open(self) -> Transport:
        """Open a new transport to the agent."""

    @abc.abstractmethod
    def press(self, keys: str) -> None:
        """Type `keys` into the terminal, as a user would."""

    @abc.abstractmethod
    def screen(self) -> str:
        """Return the text on the screen."""

    @abc.abstractmethod
    async def hide(self) -> None:
        """Stop keystrokes from reaching the program, for example by entering copy mode."""

    @abc.abstractmethod
    async def end(self) -> None:
        """Stop the program, keeping its terminal open if possible."""

    @abc.abstractmethod
    async def replace(self, log: Path) -> None:
        """Replace the program with a new fake agent that writes to `log`."""

    def turns(self) -> list[str]:
        return [turn for log in self._logs for turn in StandIn("", "", log).turns()]

    def trace(self) -> object:
        return [StandIn("", "", log).events() for log in self._logs], self.screen()

    async def become(self, situation: Situation) -> None:
        match situation:
            case Situation.DRAFT:
                self.press("wait")
                await self._shows("❯ wait")
            case Situation.DIALOG:
                self._signal(signal.SIGUSR1)
                await self._shows("1. Yes")
            case Situation.WORKING:
                self._signal(signal.SIGURG)
                await self._shows("Working")
            case Situation.HIDDEN:
                await self.hide()
            case Situation.DEAD:
                await self.end()
            case Situation.REPLACED:
                replacement = self._logs[-1].with_suffix(f".{secrets.token_hex(4)}.jsonl")
                await self.replace(replacement)
                self._logs.append(replacement)
                await until("the replacement has started", lambda: StandIn("", "", replacement).events("begun"))
                await self._shows("stand-in agent")
            case _:
                raise ValueError(f"a terminal agent cannot become {situation}")

    async def is_up(self) -> None:
        """Wait until the agent has drawn its screen."""
        await self._shows("stand-in agent")

    def _signal(self, number: signal.Signals) -> None:
        os.kill(StandIn("", "", self._logs[-1]).pid, number)

    async def _shows(self, text: str) -> None:
        await until(f"{text!r} on the screen", lambda: text in self.screen())


class TmuxAgent(TerminalAgent):
    """A fake agent in a pane of the tmux server `room`."""

    def __init__(self, room: TmuxRoom, agent: StandIn, harness: Harness, *, wrap: Callable[[Any], Transport]) -> None:
        super().__init__(agent.log)
        self._room, self._agent, self._harness, self._wrap = room, agent, harness, wrap

    def open(self) -> Transport:
        return self._wrap(TmuxTransport(self._agent.target, self._harness, env=self._room.env))

    def press(self, keys: str) -> None:
        self._room.tmux("send-keys", "-l", "-t", self._agent.pane, keys)

    def screen(self) -> str:
        return self._room.screen(self._agent.pane)

    async def hide(self) -> None:
        self._room.tmux("copy-mode", "-t", self._agent.pane)

    async def end(self) -> None:
        self._signal(signal.SIGKILL)
        await until("the pane is dead", lambda: self._room.fact(self._agent.pane, "pane_dead") == "1")

    async def replace(self, log: Path) -> None:
        self._room.tmux("respawn-pane", "-k", "-t", self._agent.pane, *composer(log))


class TmuxBench:
    """Starts fake agents on the tmux server `room`. `wrap` can wrap each tmux transport in another transport."""

    starts = frozenset(OPTIONS)
    becomes = TERMINAL - frozenset({Situation.IDLE, Situation.DEAF, Situation.LINES})

    def __init__(self, room: TmuxRoom, wrap: Callable[[Any], Transport] = lambda transport: transport) -> None:
        self._room, self._wrap = room, wrap

    async def start(self, situation: Situation) -> TmuxAgent:
        agent = TmuxAgent(self._room, self._room.place(*OPTIONS[situation]), harness_for(situation), wrap=self._wrap)
        await agent.is_up()
        return agent
