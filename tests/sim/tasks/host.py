"""A simulated host on which some of the agents are models."""

import msgspec

from fleettrio.core.model.rows import Conversation
from fleettrio.daemon.agents import steering
from fleettrio.daemon.hooks.background import BackgroundWork
from fleettrio.daemon.hooks.turn_tracker import TurnTracker
from tests.sim.host import Host
from tests.sim.process import Process
from tests.sim.sessions import Port
from tests.sim.tasks.client import SESSION
from tests.sim.tasks.model import Model
from tests.sim.tasks.records import HOOKS, REWAKE, STREAM
from tests.support.core.builders import agent

BATCH = "batch"
"""A script that sends tasks and waits for their replies, but never reads its inbox."""


class ModelProcess(Process):
    """Carries out the interrupts of models, and of all agents unless `tests.sim.steering` does."""

    def __init__(self, host, number, **ports):
        super().__init__(host, number, **ports)
        self._other_steering, self.executor._steering = self.executor._steering, Port(self, self._steer)
        self._model_trackers = {}
        self.background = {model.party.gid: BackgroundWork(model.party.gid) for model in host.models}

    def tracker(self, gid):
        if gid not in self._model_trackers:
            self._model_trackers[gid] = TurnTracker.from_store(gid, SESSION, self.executor.gateway)
        return self._model_trackers[gid]

    def _steer(self, action):
        agent = self.host.agents.get(action.request.agent)
        if self._other_steering and agent and not agent.is_model:
            self._other_steering.send_nowait(action)
        else:
            self.schedule(self.world.short_delay(), lambda: steering._run(action, self.executor, None))

    async def start(self):
        await super().start()
        for model in self.host.models:
            await model.client.on_started(self)


class ModelHost(Host):
    """`styles` has the style of each model, by its name."""

    process_type = ModelProcess

    def __init__(self, world, name, fleet, *, styles, **others):
        self._styles = styles
        super().__init__(world, name, fleet, **others)
        self.models = [one for one in self.agents.values() if one.is_model]
        self.entities = [*map(self._as_model, self.entities), agent(BATCH, name, takes="pull", transport="pull")]

    def new_agent(self, party):
        style = self._styles.get(party.name)
        return Model(self.world, party, self, style) if style else super().new_agent(party)

    def _as_model(self, entity):
        if (style := self._styles.get(entity.name)) is None:
            return entity
        transport, session = "stream" if style == STREAM else "tmux", SESSION if style in (HOOKS, REWAKE) else ""
        fields = {"wakes": True, "conversation": Conversation.EMPTY if style == STREAM else Conversation.UNTRACKED}
        return msgspec.structs.replace(entity, harness="claude", transport=transport, session=session, **fields)
