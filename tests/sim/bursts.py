"""Senders send several messages at once, which travel in bundles. Every general check applies to each member."""

from unittest import mock

from fleettrio.core.fleet import bundling
from fleettrio.daemon.fleet import inboxes
from tests.sim.feature import Feature
from tests.sim.membership.run import KeyChanges
from tests.sim.messages import Forgery, Messages
from tests.sim.pools import Pools, QueuedSends
from tests.sim.regions.run import Relays
from tests.sim.run import run_features
from tests.sim.sender import LIFETIMES_S
from tests.sim.world import World

COMPANIONS = (Forgery,), (Pools, QueuedSends), (KeyChanges,), (), (Relays,)
PREFETCH = 4
"""Less than a burst, so that sessions withhold bundles."""


def run_bursts(seed):
    return run_features(World(seed, has_files=False), (*COMPANIONS[seed % len(COMPANIONS)], Bursts, Messages))


class Bursts(Feature):
    name = "bursts"

    def __init__(self, stage):
        super().__init__(stage)
        stage.cleanup.enter_context(mock.patch.object(bundling, "MIN_MEMBERS", 2))
        stage.cleanup.enter_context(mock.patch.object(inboxes, "MAX_PREFETCH", PREFETCH))

    def schedule(self):
        for _ in range(4):
            self.stage.at_random(self._burst)

    async def _burst(self):
        rng = self.world.rng
        sender = rng.choice([party for host in self.stage.hosts.values() for party in host.parties])
        to = rng.choice([party for party in self.stage.agents if party.host != sender.host])
        for lifetime_s in rng.sample(LIFETIMES_S, 3):
            for _ in range(rng.randint(1, 4)):
                await self.stage.sender.send(sender, to, lifetime_s)
