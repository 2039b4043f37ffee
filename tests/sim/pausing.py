"""Operators pause delivery to agents and resume it, on their own hosts and on others.

Invariant: a message that is sent after a pause was reported as done is not delivered until someone asks to resume.
Neither is a notice or a probe of the gateway. `tests.sim.checker` checks that the message is delivered afterwards.
"""

import dataclasses
import math

from fleettrio.core.inbound.control_summary import ALL
from fleettrio.core.model.notices import PROBE
from fleettrio.core.model.requests import PauseRequested
from tests.sim.feature import Feature
from tests.sim.history import Party
from tests.support.core.builders import TRACE


@dataclasses.dataclass
class _Pause:
    agent: Party
    msg_id: str = ""
    store: int = 0
    resumed_at: float = math.inf


class Pauses(Feature):
    name = "pauses"
    excluded_faults = frozenset({"cloned-state"})  # only one of the two machines would get the request

    def __init__(self, stage):
        super().__init__(stage)
        self._pauses = []
        for name in stage.names:
            stage.grants[name].add("pause")

    def schedule(self):
        agents = [agent.party for host in self.world.hosts for agent in host.agents.values()]
        for agent in self.world.rng.sample(agents, 3):
            self._pauses.append(_Pause(agent))
            self.stage.at_random(self._pause, self._pauses[-1])

    async def _pause(self, pause):
        rng, host = self.world.rng, self.stage.hosts[pause.agent.host]

        async def resume():
            pause.resumed_at = min(pause.resumed_at, self.world.now)
            await self._request(rng.choice(self.world.hosts), host, pause.agent.gid, on=False)

        pause.store = host.store_number
        pause.msg_id = await self._request(rng.choice(self.world.hosts), host, pause.agent.gid, on=True)
        self.world.after(seconds := rng.uniform(3.0, 30.0), resume)
        for _ in range(2):
            self.stage.send_soon(pause.agent, seconds)

    async def _request(self, source, host, target, *, on):
        if (process := source.process) is None:
            return ""
        fields = {"sender": source.parties[0].gid, "msg_id": process.executor.new_msg_id(), "trace_id": TRACE}
        request = PauseRequested(call=process.calls.new(), host=host.name, target=target, on=on, **fields)
        await process.enter(lambda: process.executor.handle(request))
        return request.msg_id

    async def heal(self):
        for pause in self._pauses:
            pause.resumed_at = min(pause.resumed_at, self.world.now)
        self.world.after(0.0, self._resume_all)

    async def _resume_all(self):
        """Let each operator end the pauses on their own host, including those whose requests arrive late."""
        self.world.after(2.0, self._resume_all)
        for host in self.world.hosts:
            if host.process and any(host.process.executor.gateway.components.pauses):
                await self._request(host, host, ALL, on=False)

    def _held_by(self, message):
        """Return the pause that was known to be in force when the message was sent, if any."""
        return self._in_force(message.to.gid, message.sent_at)

    def _in_force(self, gid, at):
        for pause in (one for one in self._pauses if one.agent.gid == gid and at < one.resumed_at):
            done = (one.at for one in self.world.history.statuses if (one.msg_id, one.state) == (pause.msg_id, "done"))
            is_kept = self.stage.hosts[pause.agent.host].store_number == pause.store
            if is_kept and min(done, default=math.inf) < at:
                return pause
        return None

    def check_expired(self):
        history, violations = self.world.history, []
        for notice in (one for one in history.arrivals.values() if one.row.subject):
            if pause := self._in_force(notice.row.gid, notice.at):
                self.world.faults.fault_counts["probe-paused"] += notice.row.subject == PROBE
                if any(at < pause.resumed_at for at in notice.taken_at):
                    violations.append(f"pause: {notice.text!r} was delivered while {pause.agent.address} was paused")
        return violations + [
            f"pause: {message.name} was delivered while its recipient was paused"
            for message in history.messages.values()
            if (pause := self._held_by(message))
            and any(at < pause.resumed_at for at in history.delivery_times(message))
        ]

    def touches(self, message):
        return bool(self._held_by(message)) and self.world.history.was_delivered(message)
