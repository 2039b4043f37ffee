"""A run in which operators and agents peek, interrupt and decide, while grants change and a host may be revoked.

`tests.sim.steering.checker` lists the invariants. The guarantees for messages are checked as in every run.
"""

import functools

from fleettrio.core.model.requests import SteerRequested
from fleettrio.wire.bodies import SteerBody, SteeredBody
from tests.sim.fault_plan import schedule_host_faults
from tests.sim.faults import STEERING_CHANCES
from tests.sim.files.workload import fail_store
from tests.sim.run import DISCOVERY_S, NAMES, heal, run_world, skip_past_expiry, start_workload, wait_for_recovery
from tests.sim.steering.checker import Call, Checker
from tests.sim.steering.host import SteeredHost
from tests.sim.world import World
from tests.support.core.builders import TRACE, fleet_of

BUSY_S = 40.0
STEER_GRANTS = ("peek", "interrupt", "approve", "own")
CASES = (
    *STEERING_CHANCES,
    *("store-failure", "revocation", "typed-turn", "duplicate", "crash", "restart"),
    *("interrupted-by-task", "interrupted-by-turn", "interrupted-without-grant", "sender-told", "decided", "peek"),
    *("reply-withheld", "reply-shared"),
    *("not-a-person", "not-granted", "not-yours", "turn-over", "not-started", "busy", "host-silent"),
)
"""The faults, effects and refusals that the seeds must cover."""


def run_steering(seed):
    world = World(seed, has_files=False)
    world.faults.enabled.discard("cloned-state")  # a clone has agents of its own under the same gids
    world.faults.enabled |= {
        kind for kind in (*STEERING_CHANCES, "store-failure", "revocation") if world.rng.random() < 0.5
    }
    return run_world(world, _simulate)


async def _simulate(world):
    rng, checker, fleet = world.rng, Checker(world), _random_fleet(world, 1)
    hosts = {name: SteeredHost(world, name, fleet, checker) for name in NAMES}
    workload = _Workload(world, hosts, checker)
    world.faults.is_healed = True
    for host in hosts.values():
        await host.start()
    await world.run_until(DISCOVERY_S)
    world.faults.is_healed = False
    for step, count in ((workload.send, 30), (workload.peek, 25), (workload.interrupt, 15), (workload.change_fleet, 2)):
        for _ in range(count):
            world.after(rng.uniform(0.0, BUSY_S), step)
    schedule_host_faults(world, world.hosts, 0.0, BUSY_S)
    await world.pass_time(BUSY_S + 10.0)
    await heal(world, world.hosts)
    await wait_for_recovery(world, world.hosts)
    checker.check_calls()
    await checker.check_senders(hosts)
    for host in hosts.values():
        checker.check_host(host)
    await skip_past_expiry(world, world.hosts)
    _exempt_revoked(world.history)
    return checker.violations


def _random_fleet(world, rev):
    grants = {name: [grant for grant in STEER_GRANTS if world.rng.random() < 0.4] for name in NAMES}
    return fleet_of(NAMES, rev=rev, grants=grants, revoked=world.history.cut_off)


def _exempt_revoked(history):
    """Leave the messages of revoked hosts to `tests.sim.membership`."""
    kept = {key: one for key, one in history.messages.items() if not {one.sender.host, one.to.host} & history.cut_off}
    history.messages = kept
    history.injections = [one for one in history.injections if (one.number, one.agent.gid) in kept]
    history.pulls = [one for one in history.pulls if (one.number, one.client.gid) in kept]


class _Workload:
    """Requests as `fleettrio.daemon.api.agents.steering` makes them, but without its own check for an operator."""

    def __init__(self, world, hosts, checker):
        self._world, self._rng, self._hosts, self._checker = world, world.rng, hosts, checker
        self._sender = start_workload(world, list(hosts.values()))
        self._agents = {gid: agent for host in hosts.values() for gid, agent in host.agents.items()}
        self._rev = 1

    def _party(self):
        parties = self._hosts[self._rng.choice(NAMES)].parties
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
        for _ in range(self._rng.choice((0, 1, 1, 2)) if message else 0):
            by = sender if self._rng.random() < 0.7 else self._party()
            self._later(self._request, by, agent, "interrupt", task=message.msg_id)

    async def peek(self):
        await self._request(self._party(), self._agent(), "peek", lines=5)

    async def interrupt(self):
        await self._request(self._party(), self._agent(), "turn")

    async def _request(self, by, agent, op, **fields):
        async def step():
            body = SteerBody(op=op, agent=agent.party.gid, by=by.gid, **fields)
            call = Call(by, agent, body, process, process.calls.new(), process.executor.new_msg_id())
            self._checker.calls[call.msg_id] = call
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
        """Draw new grants, and possibly revoke a host. Each host applies the revision in its own time."""
        if self._rng.random() < 0.3 and self._world.faults.fires_scheduled("revocation"):
            self._world.history.cut_off.add(NAMES[-1])
        self._rev += 1
        fleet = _random_fleet(self._world, self._rev)
        for host in self._hosts.values():
            self._world.after(self._rng.uniform(0.0, 5.0), functools.partial(host.apply, fleet))
