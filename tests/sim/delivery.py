"""A step-by-step version of the loop in `fleettrio.daemon.agents.deliver`."""

from typing import TYPE_CHECKING

from fleettrio.core.model import actions as do
from fleettrio.core.model.rows import Entity
from fleettrio.daemon.agents.deliver import reserve, write
from fleettrio.daemon.runtime.executor import DeliveryAction
from fleettrio.transports.base import Reserved
from tests.sim.agent import Agent

if TYPE_CHECKING:
    from tests.sim.process import Process


class DeliveryWorker:
    """Performs one process's delivery actions for one agent, in order."""

    def __init__(self, process: Process, entity: Entity, agent: Agent) -> None:
        self._process = process
        self._entity = entity
        self.transport = agent.transport(process)
        self._reserved: Reserved | None = None
        self._work: list[do.Reserve | do.Inject] = []
        self._is_busy = False
        self._is_closed = False
        process.schedule(process.world.short_delay(), self._poll_state)

    def close(self) -> None:
        self._is_closed = True

    def check_ready_nowait(self) -> bool:
        if self._is_busy or self._work:
            return False
        found = self.transport.glance()
        self._reserved = found or self._reserved
        return found is not None

    def send_nowait(self, request: DeliveryAction) -> None:
        self._process.step()
        assert not isinstance(request, do.Nudge), "simulated pull agents have no pane to nudge"
        self._work.append(request)
        if len(self._work) == 1 and not self._is_busy:
            self._process.schedule(self._process.world.short_delay(), self._serve)

    async def _serve(self) -> None:
        if self._is_busy or not self._work:
            return
        self._is_busy = True
        request = self._work.pop(0)
        if isinstance(request, do.Reserve):
            self._reserved = await reserve(request.row, self.transport, self._process.executor)
        else:
            assert self._reserved is not None
            await write(request.row, self._reserved, self.transport, self._process.executor)
        self._is_busy = False
        if self._work:
            self._process.schedule(self._process.world.short_delay(), self._serve)

    async def _poll_state(self) -> None:
        """Report the agent's state. Like the real task, poll more often while it is working, blocked or away."""
        if self._is_closed:
            return
        if not self._is_busy:
            await self.transport.report_state()
        current = self._process.executor.gateway.roster.entities.get(self._entity.gid)
        is_quiet = current is None or current.status not in ("working", "blocked", "away")
        self._process.schedule(20.0 if is_quiet else 1.0, self._poll_state)
