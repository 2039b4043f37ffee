"""The protocol that every transport implements, and the values it exchanges with the daemon.

A transport only observes one agent and writes text to it. Other components decide when to deliver, build the text and
record the result. A delivery runs in this order:

    `reserve` (all checks) → commit the row as `injecting` → `deliver` (first byte written) → record the outcome
"""

import enum
from typing import Protocol, runtime_checkable

import msgspec

from fleettrio.core.model.outage import Outage
from fleettrio.ids import MsgId
from fleettrio.integrations.harnesses.reports import AgentState
from fleettrio.integrations.harnesses.work import WorkReport

__all__ = (
    "AgentState",
    "Brief",
    "Delivery",
    "DeliveryOutcome",
    "ManagedTransport",
    "NotReady",
    "RecoverableTransport",
    "Reserved",
    "Text",
    "Transport",
    "Turn",
)


class Brief(msgspec.Struct, frozen=True):
    """What replaces the header of a reply that is shown among others (`transports.text.frame.together`)."""

    shared: tuple[str, ...]
    """The lines that adjacent replies need only once."""
    title: str
    replaced_lines: int


class Text(msgspec.Struct, frozen=True):
    """A message formatted for delivery to an agent."""

    framed: str
    """The sanitised body inside its frame, with LF line endings (see `transports.text.frame`)."""
    notice: str
    """A single line that points to the queued message, for programs that cannot accept a paste."""
    short_id: str
    nonce: str
    ids: tuple[MsgId, ...] = ()
    """The messages that it carries, for a `RecoverableTransport`."""
    asker: str = ""
    """The gid of the sender that awaits a reply, for an ACP agent."""
    sender: str = ""
    """`name@host`."""
    brief: Brief | None = None

    @property
    def tagged_notice(self) -> str:
        """The notice with the nonce, for channels that cannot carry the body but confirm by nonce."""
        return f"[fleettrio {self.nonce}] {self.notice}"

    def as_notice(self) -> Text:
        """Return a copy that has the tagged notice in place of the frame."""
        return msgspec.structs.replace(self, framed=self.tagged_notice, brief=None)


class Reserved(msgspec.Struct, frozen=True):
    """The agent passed all checks. `generation` identifies the instance checked, so a replacement can be detected."""

    generation: str
    state: AgentState


class NotReady(msgspec.Struct, frozen=True):
    """The agent cannot accept a message now. `why` is shown to the sender, e.g. "the pane is in copy mode"."""

    state: AgentState
    why: str
    gone: bool = False
    no_composer: bool = False
    """The harness description matches nothing on the screen: no busy indicator, dialog or composer (input box)."""


class DeliveryOutcome(enum.StrEnum):
    """How far a delivery attempt got, which determines whether it may be retried."""

    SUBMITTED = "submitted"
    """The text was written, and the agent was observed to start a turn."""
    UNCONFIRMED = "unconfirmed"
    """The text was or may have been written, but no turn was observed. The delivery is never retried."""
    NOTHING_WRITTEN = "nothing-written"
    """It is certain that nothing was written, so the delivery may be retried."""


class Delivery(msgspec.Struct, frozen=True):
    """The result of `Transport.deliver`."""

    outcome: DeliveryOutcome
    detail: str = ""
    saw_work: bool = False
    """Whether the agent was observed working. If so, its next idle state marks the end of this turn."""
    via: str = ""
    """The name of the transport that was used, if the call was delegated to another one."""

    @classmethod
    def nothing(cls, why: str) -> Delivery:
        """Report that nothing was written."""
        return cls(DeliveryOutcome.NOTHING_WRITTEN, why)

    @classmethod
    def unconfirmed(cls, why: str) -> Delivery:
        """Report that the text was or may have been written, with no observed effect."""
        return cls(DeliveryOutcome.UNCONFIRMED, why)


class Transport(Protocol):
    """A channel for delivering messages to one agent."""

    @property
    def name(self) -> str:
        """The name shown to users, such as `tmux`."""

    @property
    def wakes(self) -> bool:
        """Whether a delivery through this transport is enough to make an idle agent start a turn."""

    async def state(self) -> AgentState:
        """Return the agent's current state. This never affects the agent, even if cancelled."""

    async def reserve(self, when: str) -> Reserved | NotReady:
        """Check whether a message can be delivered at `when` (`idle`, `turn` or `now`), without writing anything."""

    async def deliver(self, reserved: Reserved, text: Text) -> Delivery:
        """Submit `text` as one turn. If cancelled after the first byte, the caller records it as unconfirmed."""

    async def close(self) -> None:
        """Release the transport's resources and leave the agent running."""


class Turn(msgspec.Struct, frozen=True):
    """A finished turn. `words` is the agent's final output, if known.

    `how` is `done`, `error`, `interrupt`, or `session` if the program is gone and its result is unknown.
    """

    words: bytes | None
    how: str
    detail: str = ""
    """The cause of an error, as one sanitised line for the sender."""
    work: tuple[WorkReport, ...] = ()
    """The changes to background work before the turn ended."""
    running: frozenset[str] | None = None
    """The background work that was running then, if that is known."""
    outage: Outage | None = None
    """The error, if it would fail any task."""


@runtime_checkable
class ManagedTransport(Transport, Protocol):
    """A transport that manages the agent's process: it starts and stops it, and detects the end of each turn."""

    def glance(self) -> Reserved | None:
        """Like `reserve`, but non-blocking. Return None if the agent is not ready or checking would block."""

    def turns_over(self) -> list[Turn]:
        """Return the turns whose end `state` or `deliver` has observed since the previous call."""

    async def end(self) -> None:
        """Terminate the program, in bounded time, once it is no longer needed. If cancelled, it may keep running."""


@runtime_checkable
class RecoverableTransport(Transport, Protocol):
    """A transport that runs one turn at a time and records it on disk, so that the next daemon can report it."""

    def received(self) -> tuple[MsgId, ...]:
        """Return, once, the messages that are known to have reached the program although `deliver` did not say so.

        They belong to the first turn that `turns_over` has yet to return.
        """

    def turns_over(self) -> list[Turn]:
        """Return the turns that have ended since the previous call. A new instance repeats the uncommitted ones."""

    def commit_turns(self) -> None:
        """Record that the results of the turns that `turns_over` has returned are stored."""
