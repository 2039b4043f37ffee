"""A simulated harness whose hooks fetch messages, show them to the agent and confirm them on the next run.

The agent gets either all messages of a result or, if the hook is killed before it prints, none.
"""

import random
from typing import TYPE_CHECKING

from fleettrio.core.inbound.hook_delivery import POLL, REWAKE
from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import Offered
from fleettrio.core.model.events import HookDeliveryObserved
from fleettrio.core.model.requests import HookDeliveryRequested
from fleettrio.ids import MsgId
from fleettrio.transports.base import AgentState
from tests.sim.agent import Agent
from tests.sim.disk import is_store_failure

if TYPE_CHECKING:
    from tests.sim.host import Host
    from tests.sim.process import Process

HOOK_DELIVERY = "hook-delivery"
WHENS = frozenset({"idle", "turn", "now"})


class Hooks:
    """Runs the hooks of one push agent."""

    def __init__(self, host: Host, agent: Agent, rng: random.Random) -> None:
        self._host = host
        self._world = host.world
        self._agent = agent
        self._rng = rng
        """Separate from `World.rng`, so that runs without hooks are unaffected."""
        self._shown: list[MsgId] = []
        """Messages shown to the agent but not yet reported to the daemon."""
        self._waiting: tuple[Process, int] | None = None
        """The open long poll that will wake the agent."""
        self._calls = 0

    async def tick(self) -> None:
        """Run one hook and schedule the next."""
        is_quiet = self._world.is_quiet
        self._world.after(self._rng.uniform(5.0, 9.0) if is_quiet else self._rng.uniform(0.5, 5.0), self.tick)
        process = self._host.process
        if process is None or self._agent.state is AgentState.BLOCKED:
            return
        shown, self._shown = self._shown, []
        if shown and self._rng.random() < 0.8:
            await process.enter(
                lambda: process.executor.handle(HookDeliveryObserved(self._agent.party.gid, tuple(shown)))
            )
        if self._host.process is process and not (is_quiet and self._waiting):
            await process.enter(lambda: self._fetch(process))

    async def _fetch(self, process: Process) -> None:
        via = self._rng.choice(("hook", "hook", REWAKE, POLL if self._agent.polls else "hook"))
        if via == REWAKE and self._waiting and self._waiting[0] is process:
            if self._rng.random() < 0.3:
                await self._abandon_wait(process)
            return
        self._calls += 1
        call, gid = process.calls.new(), self._agent.party.gid
        session = f"{self._agent.party.address}-{self._calls}"
        ends_turn = via == "hook" and self._agent.state is AgentState.IDLE

        async def callback(result: object) -> None:
            if self._waiting == (process, call):
                self._waiting = None
            if not is_store_failure(result):
                assert isinstance(result, Offered)
                await self._show(process, result, session, via, ends_turn=ends_turn)
            if via == POLL:
                self._agent.polled = None

        process.calls.callbacks[call] = callback
        if via == POLL:
            self._agent.polled = process
            await process.executor.handle(ask.PullRequested(call, session, gid, 20, wait=False))
            return
        if via == REWAKE:
            self._waiting = (process, call)
        request = HookDeliveryRequested(
            call=call,
            session=session,
            gid=gid,
            whens=WHENS,
            max_chars=9_000,
            max_messages=3,
            via=via,
            ends_turn=ends_turn,
            wait=via == REWAKE,
        )
        await process.executor.handle(request)

    async def _abandon_wait(self, process: Process) -> None:
        """End the open long poll, as a newer call would."""
        assert self._waiting is not None
        _, call = self._waiting
        self._waiting = None
        if process.calls.callbacks.pop(call, None):
            self._agent.has_missed_report = True
            self._world.history.record_fault("aborted call", self._agent.party.gid)
            await process.executor.handle(ask.CallEnded(call, "", gone=False))

    async def _show(self, process: Process, offered: Offered, session: str, via: str, *, ends_turn: bool) -> None:
        stored = await process.store.messages(offered.keys)
        process.step()
        is_killed = self._rng.random() < 0.15
        if is_killed and offered.keys:
            self._agent.has_missed_report = True
            self._world.history.record_fault("aborted call", self._agent.party.gid)
        if is_killed and via == POLL:
            await process.executor.handle(ask.CallEnded(None, session, gone=True))
        if is_killed:
            return
        leads = ends_turn or (via == REWAKE and not self._agent.has_missed_report)
        for (msg_id, _), message in zip(offered.keys, stored, strict=True):
            assert message is not None
            self._world.faults.fault_counts[HOOK_DELIVERY] += 1
            text = message.body.decode()
            self._world.history.record_injection(
                text, self._agent.party, self._host.store_number, is_polled=via == POLL
            )
            self._agent.receive_from_hook(text, msg_id, leads=leads)
            self._shown.append(msg_id)
        if via == POLL and offered.keys and self._rng.random() < 0.8:
            await process.executor.handle(ask.Confirmed(process.calls.new(), session, offered.cursor))
