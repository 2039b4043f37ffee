"""Operators and agents peek, interrupt, decide and make host calls, while grants change and a host may be revoked.

`tests.sim.steering.checker` lists the invariants. The guarantees for messages are checked as in every run.
"""

import functools

from fleettrio.core.model.requests import SteerRequested
from fleettrio.wire.bodies import SteerBody, SteeredBody
from tests.sim.faults import STEERING_CHANCES
from tests.sim.feature import Feature
from tests.sim.files.workload import fail_store
from tests.sim.run import run_features
from tests.sim.steering.checker import METHOD_GRANTS, Call, Checker
from tests.sim.steering.host import SteeredHost
from tests.sim.tiers import Tier
from tests.sim.world import World
from tests.support.core.builders import TRACE

STEER_GRANTS = ("peek", "interrupt", "approve", "own")
CASES = (
    *STEERING_CHANCES,
    *("store-failure", "revocation", "typed-turn", "duplicate", "crash", "restart"),
    *(
        "interrupted-by-task",
        "interrupted-by-turn",
        "interrupted-without-grant",
        "sender-told",
        "decided",
        "peek",
        "call",
    ),
    *("reply-withheld", "reply-shared"),
    *("not-a-person", "not-granted", "not-yours", "turn-over", "not-started", "busy", "host-silent"),
)
"""The faults, effects and refusals that the seeds must cover."""


def run_steering(seed):
    return run_features(World(seed, has_files=False), (Steering,))


def run_shared_turns(seed):
    world = World(seed, has_files=False)
    world.has_hooks = True
    return run_features(world, (SharedTurns,))


class Steering(Feature):
    name = "steering"
    sends = 30
    grants = STEER_GRANTS
    excluded_faults = frozenset({"cloned-state"})  # a clone has agents of its own under the same gids
    grace_s = 10.0

    def __init__(self, stage):
        super().__init__(stage)
        kinds = (*STEERING_CHANCES, "store-failure", "revocation")
        self.world.faults.enabled |= {kind for kind in kinds if self.world.rng.random() < 0.5}
        self._checker = Checker(self.world)
        for name, grants in _random_grants(stage, self.grants).items():
            stage.grants[name] |= grants

    def host_part(self, name):
        return SteeredHost, {"checker": self._checker}

    def schedule(self):
        load = _Workload(self.stage, self._checker, self.grants)
        steps = {load.send: self.sends, load.peek: 25, load.interrupt: 15, load.host_call: 8, load.change_fleet: 2}
        for step, count in steps.items():
            for _ in range(count):
                self.stage.at_random(step)

    async def check_settled(self):
        self._checker.check_calls()
        if self.world.tier is Tier.C:
            await self._checker.check_senders(self.stage.hosts)
        for host in self.world.hosts:
            self._checker.check_host(host)
        return []

    def check_expired(self):
        self.world.history.exempt_revoked()
        return self._checker.violations

    def touches(self, message):
        return message.key in self._checker.steered


class SharedTurns(Steering):
    """Three times the messages, hooks in every run, and no grant that lets a host read another's turn."""

    sends = 90
    grants = ("interrupt", "approve")


def _random_grants(stage, grants):
    managers = {f"manage:{name}": 0.15 for name in stage.names} if "peek" in grants else {}
    chances = dict.fromkeys(grants, 0.4) | managers
    return {name: {one for one, chance in chances.items() if stage.world.rng.random() < chance} for name in stage.names}


class _Workload:
    """Requests as `fleettrio.daemon.methods.agents.steering` makes them, but without its own check for an operator."""

    def __init__(self, stage, checker, grants):
        self._grants = grants
        self._stage, self._world, self._rng, self._checker = stage, stage.world, stage.world.rng, checker
        self._hosts, self._sender = stage.hosts, stage.sender
        agents = (agent for host in stage.hosts.values() for agent in host.agents.values())
        self._agents = {agent.party.gid: agent for agent in agents if not agent.is_model}
        self._own = set()
        for agent in self._agents.values():
            agent.on_message = self._on_message

    def _party(self):
        parties = self._hosts[self._rng.choice(self._stage.names)].parties
        return parties[0] if self._rng.random() < 0.6 else self._rng.choice(parties[1:])

    def _agent(self):
        """Choose an agent, usually a busy one, and preferably one that waits for a decision."""
        busy = [agent for agent in self._agents.values() if agent.running]
        busy += [agent for agent in busy if agent.running.request] * 3
        return self._rng.choice(busy if busy and self._rng.random() < 0.8 else list(self._agents.values()))

    def _later(self, step, *arguments, **fields):
        """Run `step` after a program's or an operator's reaction time."""
        seconds = self._rng.uniform(0.0, self._rng.choice((0.05, 0.6, 3.0, 10.0)))
        if not self._world.faults.is_healed:
            self._world.after(seconds, functools.partial(step, *arguments, **fields))

    async def send(self, busy=None):
        """Send a task, which its sender or someone else may then try to interrupt, or to join with another."""
        sender, agent = self._party(), busy or self._rng.choice(list(self._agents.values()))
        if sender is agent.party:
            return
        when = "now" if busy else self._rng.choice(("idle", "idle", "turn", "now"))
        if not busy and self._rng.random() < 0.4:
            self._later(self.send, agent)
        message = await self._sender.send(sender, agent.party, 1_800, when)
        if message:
            self._own.add(message.number)
            self._interrupt_task(message, agent)

    def _on_message(self, message, agent):
        """Treat what other features send like its own tasks."""
        if message.kind != "REPLY" and message.number not in self._own:
            self._interrupt_task(message, agent)

    def _interrupt_task(self, message, agent):
        for _ in range(self._rng.choice((0, 1, 1, 2))):
            by = message.sender if self._rng.random() < 0.7 else self._party()
            self._later(self._request, by, agent, "interrupt", task=message.msg_id)

    async def peek(self):
        await self._request(self._party(), self._agent(), "peek", lines=5)

    async def host_call(self):
        await self._request(self._party(), self._agent(), "call", method=self._rng.choice(list(METHOD_GRANTS)))

    async def interrupt(self):
        await self._request(self._party(), self._agent(), "turn")

    async def _request(self, by, agent, op, **fields):
        async def step():
            body = SteerBody(op=op, agent=agent.party.gid, by=by.gid, **fields)
            call = Call(by, agent, body, process, process.calls.new(), process.executor.new_msg_id())
            self._checker.calls[call.msg_id] = call
            if op == "interrupt":
                self._world.history.record_interrupt(body)
            process.calls.callbacks[call.number] = functools.partial(self._follow_up, call)
            await process.executor.handle(SteerRequested(call.number, agent.host.name, body, call.msg_id, TRACE))

        if op != "peek" and self._rng.random() < 0.05 and self._world.faults.fires_scheduled("store-failure"):
            self._world.after(self._rng.choice((0.0, 0.05, 0.5)), functools.partial(self._fail_store, agent.host))
        if process := self._hosts[by.host].process:
            await process.enter(step)

    async def _fail_store(self, host):
        fail_store(host)

    async def _follow_up(self, call, response):
        """Act on a response. Someone else may have learnt the ids in it."""
        self._world.history.note("steered", str(call), response.reason)
        result = (response.result or {}) if isinstance(response, SteeredBody) else {}
        by = call.by if self._rng.random() < 0.75 else self._party()
        if response.reason == "not-started":
            self._later(self._request, call.by, call.agent, call.body.op, turn=call.body.turn, task=call.body.task)
        elif request := result.get("dialog", {}).get("request"):
            self._later(self._request, by, call.agent, self._rng.choice(("approve", "deny")), request=request)
        elif turn := result.get("turn"):
            self._later(self._request, by, call.agent, "interrupt", turn=turn)

    async def change_fleet(self):
        """Draw new grants, and possibly revoke a host."""
        stage, revoked = self._stage, set()
        if self._rng.random() < 0.3 and self._world.faults.fires_scheduled("revocation"):
            revoked = {stage.names[-1]}
        self._world.history.record_revocations(revoked)
        await stage.owner.revise(
            {*STEER_GRANTS, *(f"manage:{name}" for name in stage.names)}, _random_grants(stage, self._grants), revoked
        )
