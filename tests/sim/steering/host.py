"""A simulated host whose daemon carries out `Steer` actions with the real steering task."""

import collections
import dataclasses

import msgspec

from fleettrio.config.settings import load_config
from fleettrio.core.model import actions as do
from fleettrio.core.model.rows import InboxState
from fleettrio.daemon.agents import steering
from fleettrio.daemon.hooks.turn_tracker import TurnTracker
from fleettrio.schema.steering import DialogView
from fleettrio.transports.steering import SteeringError
from tests.sim.host import Host
from tests.sim.process import Process
from tests.sim.sessions import Port
from tests.sim.steering.agent import COMMAND, HOOKS, SCREEN, SECRET, SteeredAgent


@dataclasses.dataclass(eq=False)
class Job:
    """A `Steer` action, from its dispatch until the core has its result."""

    action: do.Steer
    process: Process
    call: object = None
    """The `Call` that caused it."""


class SteeringProcess(Process):
    """Reports its jobs, call results and deliveries to the checker, and stands in for `PermissionRequests`."""

    def __init__(self, host, number, **ports):
        super().__init__(host, number, steering=Port(self, self._on_steer), **ports)
        self.executor.permissions = self
        self.executor.set_host_calls(self._on_host_call)
        self.jobs = []
        self.job = None
        """The job that started last. Read it before letting time pass."""
        self.results = collections.defaultdict(list)
        self._trackers = {}
        self._resolve, self.calls.resolve = self.calls.resolve, self._on_result
        self._submit, self.store.submit = self.store.submit, self._on_submit
        self._decide, self.executor.gateway.decide = self.executor.gateway.decide, self._on_event

    def tracker(self, gid):
        if gid not in self._trackers:
            self._trackers[gid] = TurnTracker.from_store(gid, "s", self.executor.gateway)
        return self._trackers[gid]

    def _on_result(self, number, result):
        self.results[number].append(result)
        self._resolve(number, result)

    def _on_submit(self, actions, at, *, may_wait=False):
        for action in actions:
            if isinstance(action, do.RecordInbox | do.StoreMessage) and action.row.state is InboxState.INJECTING:
                before = getattr(action, "before", None)
                if before is None or before.state is not InboxState.INJECTING:
                    self.host.checker.on_delivery_started(self, action.row)
        return self._submit(actions, at, may_wait=may_wait)

    def _on_event(self, event, now):
        actions = self._decide(event, now)
        self.host.checker.on_event(self, event, actions)
        return actions

    def _on_steer(self, action):
        async def run():
            self.job = job
            await steering._run(action, self.executor, self.host.paths)

        job = next((job for job in self.jobs if job.action is action), None) or self.host.checker.adopt(self, action)
        self.schedule(self.world.short_delay(), run)

    async def _on_host_call(self, _action):
        return {"value": SECRET.encode()}

    # --- permission requests

    async def refresh(self, gid):
        """Do nothing: the agent's record is always current."""

    def current(self, gid):
        agent = self.host.agents.get(gid)
        turn = agent.running if agent and not agent.is_model else None
        return DialogView(request=turn.request, text=SECRET) if turn and turn.request else None

    async def decide(self, gid, request, *, allow, incomplete):
        dialog = self.current(gid)
        if dialog is None or dialog.request != request:
            raise SteeringError("request-changed" if dialog else "no-request", "that request is closed")
        self.host.checker.on_decided(self.job, request, allow)
        self.host.agents[gid].close_dialog()


class SteeredHost(Host):
    process_type = SteeringProcess

    def __init__(self, world, name, fleet, *, checker, **others):
        self.checker = checker
        self.paths = load_config({"FLEETTRIO_HOME": str(world.folder / name), "FLEETTRIO_HOST_ID": name}).paths
        super().__init__(world, name, fleet, **others)
        commands = [gid for gid, agent in self.agents.items() if agent.style == COMMAND]
        self.entities = [
            msgspec.structs.replace(entity, transport="process") if entity.gid in commands else entity
            for entity in self.entities
        ]

    def new_agent(self, party):
        styles = (HOOKS, HOOKS, SCREEN) if self.world.has_hooks else (HOOKS, HOOKS, SCREEN, COMMAND)
        return SteeredAgent(self.world, party, self, self.world.rng.choice(styles))
