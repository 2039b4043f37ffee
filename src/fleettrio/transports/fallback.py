"""A chain of transports to one agent, in order of preference: the harness's API first, then its terminal.

Invariants:

1. The first available transport delivers. One is skipped only if its server, session or pane does not exist
   (`NotReady.gone`).
2. If any transport finds the agent not ready, the whole chain is not ready, so a draft, a dialog or a running turn is
   never bypassed. Every available transport is checked, including those after the one that would deliver.
3. Only the transport that made a reservation delivers on it. If it writes nothing, the message stays queued until a new
   reservation; a delivery in flight never falls through to the next transport.
4. The agent is gone only if every transport reports that.
"""

from collections.abc import Callable, Sequence

import msgspec

from fleettrio.transports.base import AgentState, Delivery, NotReady, Reserved, Text, Transport
from fleettrio.transports.steering import Interruptible, Observable, SteeringError, UnreadableOutput


class FallbackTransport:
    """Combines `transports`, which must be non-empty and have distinct names."""

    def __init__(self, transports: Sequence[Transport]) -> None:
        self._transports = tuple(transports)

    @property
    def name(self) -> str:
        """All names in order, such as `http, tmux`. `Delivery.via` names the transport that was used."""
        return ", ".join(transport.name for transport in self._transports)

    @property
    def terminal(self) -> Transport:
        """The least preferred transport."""
        return self._transports[-1]

    @property
    def wakes(self) -> bool:
        return any(transport.wakes for transport in self._transports)

    async def state(self) -> AgentState:
        """Return `BLOCKED` if any transport reports it, and otherwise the first definite state."""
        states = [await transport.state() for transport in self._transports]
        if AgentState.BLOCKED in states:
            return AgentState.BLOCKED
        known = [state for state in states if state not in (AgentState.GONE, AgentState.UNKNOWN)]
        if known:
            return known[0]
        return AgentState.UNKNOWN if AgentState.UNKNOWN in states else AgentState.GONE

    async def reserve(self, when: str) -> Reserved | NotReady:
        """Check every transport and reserve the first available one."""
        chosen: Reserved | None = None
        absent: NotReady | None = None
        for transport in self._transports:
            match await transport.reserve(when):
                case NotReady(gone=True) as found:
                    absent = absent or found
                case NotReady(no_composer=True) if chosen:
                    pass  # the API needs no screen
                case NotReady() as found:
                    return found
                case found:
                    chosen = chosen or msgspec.structs.replace(found, generation=f"{transport.name}:{found.generation}")
        return chosen or absent or NotReady(AgentState.GONE, "no transport can reach the agent", gone=True)

    async def deliver(self, reserved: Reserved, text: Text) -> Delivery:
        """Deliver through the transport that made the reservation, whose cancellation behaviour applies."""
        name, _, generation = reserved.generation.partition(":")
        for transport in self._transports:
            if transport.name == name:
                delivery = await transport.deliver(msgspec.structs.replace(reserved, generation=generation), text)
                return msgspec.structs.replace(delivery, via=delivery.via or name)
        return Delivery.nothing("the reserved transport is no longer available for this agent")

    async def output(self, lines: int) -> str:
        """Return the output of the last transport that has any: a terminal shows more than an API, such as dialogs."""
        failure = None
        for transport in reversed(self._transports):
            try:
                if isinstance(transport, Observable) and (text := await transport.output(lines)):
                    return text
            except UnreadableOutput as error:
                failure = failure or error
        if failure:
            raise failure
        return ""

    async def interrupt(self, is_running: Callable[[], bool]) -> None:
        """Interrupt through the first available transport that can."""
        able = [transport for transport in self._transports if isinstance(transport, Interruptible)]
        if not able:
            raise SteeringError("not-interruptible", f"none of the transports {self.name} can interrupt a turn")
        for transport in able:
            if transport is able[-1] or await transport.state() is not AgentState.GONE:
                await transport.interrupt(is_running)
                return

    async def close(self) -> None:
        for transport in self._transports:
            await transport.close()
