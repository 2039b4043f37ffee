"""Topologies and a driver for scripted simulations of regions."""

import functools
import inspect

import trio

from fleettrio.daemon.regions.routing.model import Connection
from fleettrio.daemon.regions.routing.status import describe_route
from tests.sim.regions.member import Member
from tests.sim.regions.network import DISCOVERY_S, Network, Region
from tests.sim.run import run_world, start_workload
from tests.sim.world import World

PAIR = {"eu": "", "us": ""}, {("eu", "us"): 10}
LINE = {"world": "", "eu": "world", "us": "world"}, {("eu", "world"): 10, ("us", "world"): 10}
TRIANGLE = LINE[0], {**LINE[1], ("eu", "us"): 10}


class Scenario(Network):
    """Regions without random faults, and a further host, `laptop`, which starts switched off."""

    def __init__(self, world, *topology, **settings):
        super().__init__(world, *topology, **settings)
        fleet = self.create_fleet(dict.fromkeys((*self.sections, "laptop"), ()))
        for name in self.sections:
            Region(world, name, fleet, network=self).join(self)
        self.laptop = Member(world, "laptop", fleet, network=self)
        self.laptop.broker = None
        self.sender = start_workload(world, [*self.values(), self.laptop])
        self.sender.cancel_chance = 0
        self.wait = world.pass_time
        world.ask_question = trio.lowlevel.checkpoint  # a full inbox would trigger a question

    async def start(self):
        """Start every host and relay, and wait until the hosts know each other's agents."""
        for region in self.values():
            await region.start()
            await region.start_relay()
        await self.wait(DISCOVERY_S)

    async def send(self, source, target, lifetime_s=3_600):
        """Send from one host's operator to another's pull client."""
        await self.sender.send(source.parties[0], target.parties[1], lifetime_s)
        await self.wait(0.1)
        return list(self.world.history.messages.values())[-1]

    def status(self, message):
        return next((s.state, s.reason) for s in reversed(self.world.history.statuses) if s.msg_id == message.msg_id)

    async def outcome(self, message):
        for _ in range(400):
            if self.status(message)[0] in ("drained", "failed", "expired", "recalled"):
                break
            await self.wait(1)
        return self.status(message)

    async def retry(self, message):
        self.sender.retry_soon(message)
        await self.wait(13)

    async def delivers(self, source, target):
        return (await self.outcome(await self.send(source, target)))[0] == "drained"

    async def move_laptop(self, region):
        """Switch the laptop off, and start it in `region` if one is given."""
        self.laptop.is_off = region is None
        if self.laptop.process:
            self.laptop.process.die()
        self.laptop.broker = region and region.broker
        await self.laptop.start()
        await self.wait(12)

    def stall(self, lane, direction, seconds):
        """Hold up one direction of a connection from eu to the broker of us."""
        self["eu"].relay_process.sessions[Connection("us", lane)].stall(direction, seconds)

    def route(self, source, host):
        route = describe_route(self[source].relay, host)
        return route.reason, " ".join(route.path)


def scenario(topology, **settings):
    """Run an async test with a started `Scenario` as its first argument."""

    def decorate(test):
        def run(**arguments):
            async def simulate(world):
                world.has_hooks, world.faults.is_healed = False, True
                net = Scenario(world, *topology, **settings)
                await net.start()
                await test(net, **arguments)
                return net.loops

            violations = run_world(World(0, has_files=False), simulate).violations
            assert violations == [], violations

        run.__signature__ = inspect.signature(functools.partial(test, None))
        return run

    return decorate
