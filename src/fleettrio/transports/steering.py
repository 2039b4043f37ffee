"""The optional abilities of a transport: to show an agent's output, and to interrupt its turn."""

from collections.abc import Callable
from typing import Protocol, runtime_checkable

from fleettrio.integrations.harnesses.dialogs import is_incomplete

INTERRUPT_S = 10.0
"""How long `Interruptible.interrupt` may take before it is cancelled and reported as `not-interrupted`."""


class SteeringError(Exception):
    """An interrupt or a decision was not carried out. `reason` is the reason code."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


class UnreadableOutput(Exception):
    """An agent's output could not be read, which does not mean that it has none. The text says why."""


def check_complete(text: str) -> None:
    """Raise `SteeringError` if the permission request with this text cannot be read in full."""
    if is_incomplete(text):
        detail = "it is too long to be shown in full, so it needs `approve --incomplete`"
        raise SteeringError("request-incomplete", detail)


@runtime_checkable
class Observable(Protocol):
    """A transport that can show what its agent has printed."""

    async def output(self, lines: int) -> str:
        """Return at least the last `lines` lines, if there are that many. The caller sanitises and cuts them.

        This never affects the agent, and may run concurrently with any other method. Raises `UnreadableOutput`.
        """


@runtime_checkable
class Interruptible(Protocol):
    """A transport that can end its agent's turn."""

    async def interrupt(self, is_running: Callable[[], bool]) -> None:
        """End the running turn, and return once it has ended and the agent can accept the next message.

        `is_running` returns whether the turn in question is still the current one. Check it immediately before acting
        on the agent. No delivery starts during this call. Raises `SteeringError`: `turn-over` if the turn ended by
        itself, and `not-interruptible` if this agent cannot be interrupted.
        """
