"""A simulated push agent, and the transport that injects messages into it."""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from fleettrio.core.model.events import AgentSeen
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady, Reserved, Text
from fleettrio.transports.text.frame import unframe
from tests.sim.history import Party, is_warning, message_number

if TYPE_CHECKING:
    from tests.sim.process import Process
    from tests.sim.world import World


class Agent:
    """Records the text injected into it and changes state at random. It survives daemon restarts."""

    is_model = False
    reports_turns = False
    """Whether its host learns of the end of a turn that it has not watched."""

    def __init__(self, world: World, party: Party) -> None:
        self._world = world
        self.party = party
        self.lines: list[str] = []
        self.state = AgentState.IDLE
        self.has_draft = False
        self.polls = True
        self.polled: Process | None = None
        """The process that has yet to answer its poll."""
        self.has_missed_report = False
        """Whether a hook of it has ever been lost, late or killed."""
        self.shows_work = party.name == "w1"
        self.reply: Callable[[Party, int], Awaitable[None]]
        """Sends a reply to the message with this number."""

    def transport(self, process: Process) -> AgentTransport:
        return AgentTransport(self, process)

    def receive(self, text: str) -> None:
        """Accept a complete message and start a turn."""
        self.lines.append(text)
        self.state = AgentState.WORKING
        self._world.after(self._world.rng.uniform(0.5, 4.0), lambda: self._end_turn(text))

    def receive_from_hook(self, text: str, msg_id: str, *, leads: bool) -> None:
        self.receive(text)

    async def _end_turn(self, text: str) -> None:
        self.state = AgentState.IDLE
        if self._world.rng.random() < 0.25 and not self._world.is_quiet and not is_warning(text):
            await self.reply(self.party, message_number(text))

    async def _become_idle(self) -> None:
        self.state = AgentState.IDLE

    async def change_state(self) -> None:
        """Simulate an operator who sometimes leaves a draft in the input box or a dialog open."""
        rng = self._world.rng
        if self._world.faults.is_healed:
            return
        roll = rng.random()
        self.has_draft = roll < 0.2
        if self.state is AgentState.IDLE and roll > 0.8:
            self.state = AgentState.BLOCKED
            self._world.after(rng.uniform(1.0, 8.0), self._become_idle)
        self._world.after(rng.uniform(4.0, 15.0), self.change_state)


class AgentTransport:
    """A `fleettrio.transports.base.Transport` that connects one daemon process to an `Agent`."""

    name = "tmux"
    wakes = True

    def __init__(self, agent: Agent, process: Process) -> None:
        self._agent = agent
        self._process = process
        self._world = process.world

    async def state(self) -> AgentState:
        return self._agent.state

    async def report_state(self) -> None:
        """Report the state, which only some programs show on their screen."""
        party = self._agent.party
        await self._process.executor.handle(
            AgentSeen(party.gid, str(self._agent.state), observed=self._agent.shows_work)
        )

    async def reserve(self, when: str) -> Reserved | NotReady:
        agent = self._agent
        self._process.step()
        if agent.state is AgentState.BLOCKED or agent.has_draft:
            return NotReady(agent.state, "its input box holds a draft" if agent.has_draft else "a dialog is open")
        if agent.state is not AgentState.IDLE and when == "idle":
            return NotReady(agent.state, "it is working")
        return Reserved("1", agent.state)

    def glance(self) -> Reserved | None:
        """Check readiness without blocking. Half of the checks are inconclusive, to exercise `reserve` as well."""
        agent = self._agent
        is_ready = agent.state is AgentState.IDLE and not agent.has_draft
        return Reserved("1", agent.state) if is_ready and self._world.events % 2 else None

    async def deliver(self, reserved: Reserved, text: Text) -> Delivery:
        """Type the text while other steps run. If the process crashes midway, the text still counts as injected."""
        rng, body = self._world.rng, unframe(text.framed)
        self._process.step()
        if rng.random() < 0.1:
            return Delivery(DeliveryOutcome.NOTHING_WRITTEN, "the pane was in copy mode")
        await self._after_poll()
        self._world.history.record_injection(body, self._agent.party, self._process.host.store_number)
        self._process.step()
        await self._world.pass_time(rng.uniform(0.05, 0.5))
        self._process.step()
        self._agent.receive(body)
        if rng.random() < 0.15:
            return Delivery(DeliveryOutcome.UNCONFIRMED, "no turn started")
        return Delivery(DeliveryOutcome.SUBMITTED, saw_work=self._agent.shows_work)

    async def _after_poll(self) -> None:
        """Wait for the result of the agent's poll. A poll is a tool call, during which a client reads nothing else."""
        while self._agent.polled is self._process:
            await self._world.pass_time(0.01)
            self._process.step()

    async def close(self) -> None:
        """Leave the agent running."""
