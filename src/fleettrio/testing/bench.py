"""The fixture that a transport's author implements in order to run `fleettrio.testing.transport_contract`.

A `Bench` starts fake agents and puts them into each `Situation`. The fixture of a transport that types into a terminal
should cover all of `TERMINAL`, because an agent in a terminal can show a dialog at any time.
"""

import enum
from typing import Protocol

from fleettrio.transports.base import Transport

__all__ = ("TERMINAL", "Agent", "Bench", "Situation")


class Situation(enum.StrEnum):
    """The condition of an agent when a message arrives."""

    IDLE = "idle"
    WORKING = "working"
    DRAFT = "draft"
    """The input box contains unsubmitted text."""
    DIALOG = "dialog"
    """A dialog with a default choice is open: a paste is lost and Enter approves."""
    HIDDEN = "hidden"
    """Keystrokes do not reach the agent, as in tmux's copy mode."""
    DEAF = "deaf"
    """The agent accepts text but does not start a turn."""
    LINES = "lines"
    """The agent reads lines and has not enabled bracketed paste."""
    DEAD = "dead"
    REPLACED = "replaced"
    """Another program has taken the agent's place."""


class Agent(Protocol):
    """A running fake agent."""

    def open(self) -> Transport:
        """Open a new transport to the agent."""

    def turns(self) -> list[str]:
        """Return the exact text of each turn, including those of any program that replaced the agent."""

    def trace(self) -> object:
        """Return a snapshot of everything that a delivery could change: turns, draft and dialog responses.

        Two snapshots of an undisturbed agent must compare equal.
        """

    async def become(self, situation: Situation) -> None:
        """Put the idle agent into `situation` and wait for the change to take effect."""


class Bench(Protocol):
    """A factory for fake agents that declares the situations it supports."""

    starts: frozenset[Situation]
    """The situations in which an agent can start. Must include `IDLE`."""
    becomes: frozenset[Situation]
    """The situations that `Agent.become` supports."""

    async def start(self, situation: Situation) -> Agent:
        """Start a new agent and return it once it is in `situation`."""


TERMINAL = frozenset(Situation)
