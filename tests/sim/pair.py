"""A driver for scripted scenarios with one message."""

import tempfile

import msgspec
import trio

from fleettrio.core.model.requests import CancelRequested
from fleettrio.core.model.topology import MSG
from fleettrio.core.receipts.refused_copies import RETRY_MARK
from fleettrio.core.state.clock_guard import RECEIVED_SETTING
from fleettrio.daemon.store.health import StoreHealth
from fleettrio.daemon.store.rollback import BACKUP_SETTING, CommitCounter, read_setting, write_setting
from tests.sim.disk import DUMMY_PATH, copy_of
from tests.sim.host import Host
from tests.sim.run import DISCOVERY_S, NAMES, run_world, start_workload
from tests.sim.world import World
from tests.support.core.builders import fleet_of

CLIENT = 1
AGENT = 2
"""Positions in `Host.parties`."""


class RestorableHost(Host):
    """A host that also has the file next to its store, and opens a backup as the daemon does."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._writes = []

    def record_write(self, action):
        super().record_write(action)
        self._writes.append(action)

    def restore(self, copy):
        self.process.die()
        write_setting(copy, BACKUP_SETTING, self.name)
        with tempfile.TemporaryFile() as file:
            counter = CommitCounter(file.fileno())
            counter.note(self._writes)
            counter.check(copy, StoreHealth(DUMMY_PATH), self.clock.now().wall, is_new=False)
        self.replace_store(copy)

    def settings(self):
        settings, restored = super().settings()
        received_until = int(read_setting(self.disk, RECEIVED_SETTING) or 0)
        return msgspec.structs.replace(settings, received_until=received_until), restored


class Pair:
    """Two hosts without random faults, and one message from alpha to beta, which the broker can replay."""

    def __init__(self, world):
        self.world = world
        self.wait = world.pass_time
        self.alpha, self.beta = (RestorableHost(world, name, fleet_of(NAMES[:2])) for name in NAMES[:2])
        self._sender = start_workload(world, [self.alpha, self.beta])
        self._sender.cancel_chance = 0
        self._published = []
        world.broker.forger = self
        world.ask_question = trio.lowlevel.checkpoint

    def observe(self, message):
        if message.exchange == MSG:
            self._published.append(message)

    async def send(self, recipient, wait_s=20):
        self.message = await self._sender.send(self.alpha.parties[0], self.beta.parties[recipient], 1_800)
        await self.wait(wait_s)

    async def replay(self):
        self.world.broker.put(self._published[0])
        await self.wait(30)

    async def retry_dead_letter(self):
        """Republish the message as `dlq retry` does."""
        letter = self._published[0]
        self.world.history.record_retry(self.message)
        self.world.broker.put(msgspec.structs.replace(letter, headers={**letter.headers, "dead": RETRY_MARK}))
        await self.wait(30)

    async def cancel(self):
        process = self.alpha.process
        row = await process.store.sent(self.message.msg_id, self.message.to.gid)
        await self.handle(self.alpha, CancelRequested(process.calls.new(), row))

    async def handle(self, host, event):
        await host.process.enter(lambda: host.process.executor.handle(event))
        await self.wait(0.2)

    def back_up(self):
        return copy_of(self.beta.disk)

    @property
    def status(self):
        last = next(one for one in reversed(self.world.history.statuses) if one.msg_id == self.message.msg_id)
        return last.state, last.reason

    @property
    def deliveries(self):
        return len(self.world.history.delivery_times(self.message))


def run_script(script, tier, seed=0):
    """Run an async function with a started `Pair`, and apply the checks of `tier`."""

    async def simulate(world):
        pair = Pair(world)
        for host in world.hosts:
            await host.start()
        await pair.wait(DISCOVERY_S)
        await script(pair)

    world = World(seed, has_files=False)
    world.tier = tier
    world.has_hooks = False
    world.faults.is_healed = True
    return run_world(world, simulate)
