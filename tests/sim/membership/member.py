"""A simulated host with real key and fleet files, and the daemon's own code for their distribution and rotation."""

import contextlib

import trio

from fleettrio.config.settings import load_config
from fleettrio.daemon.fleet.adoption import adopt_series
from fleettrio.daemon.fleet.consume import MAX_BATCH, Consumer
from fleettrio.daemon.fleet.rotation import KeyRotator
from fleettrio.daemon.fleet.trust import TrustReloader
from fleettrio.errors import ConfigError
from fleettrio.identity.host import load_identity
from fleettrio.identity.keys import Rotation, read_host_key, write_host_key, write_rotation
from fleettrio.wire.rotation import ROTATE_KEY
from tests.sim.disk import SyncStore, new_disk
from tests.sim.host import Host
from tests.sim.process import Process
from tests.sim.sessions import BODY_LIMIT, Sessions, _drain
from tests.support.core.builders import FLEET

OWNER = "alpha"
KEY_REFUSALS = ("refused: revoked", "refused: key-generation")
"""The key was retired, or a restore or `--force` left the recipient without it."""


def config_of(folder, name):
    return load_config({"FLEETTRIO_HOME": str(folder / name), "FLEETTRIO_HOST_ID": name})


class _Reloader(TrustReloader):
    async def _apply(self):
        self.host.fleet = await super()._apply()
        self.host.on_fleet(self.host)
        self.host.on_installed()
        return self.host.fleet


class MemberProcess(Process):
    def __init__(self, host, number, **ports):
        super().__init__(host, number, **ports)
        verifier = self.verifier
        self.trust = _Reloader(host.config, host.identity, verifier, self.executor)
        self.trust.host, self.distributor = host, self.trust.distributor
        self.rotator = KeyRotator(host.paths, host.identity, self.executor, self.opener, self.trust.reload)
        self.links = [_MemberSessions(self, self.executor, host.broker, self.rotator.signer(FLEET), verifier)]
        self.calls.result = self._assume_confirmed

    async def _assume_confirmed(self, call):
        """Stand in for the wait for a publisher confirm, because a step cannot block. A failure is applied later."""

        async def settled(result):
            if result != "confirmed":
                self.distributor._distributed.clear()

        self.calls.callbacks[call] = settled
        return "confirmed"

    async def rotate(self, params):
        with contextlib.suppress(ConfigError):  # as the command reports: the owner would refuse
            await self.rotator.rotate(params)


class _MemberSessions(Sessions):
    """Adds the tasks of `daemon.fleet.distribution` and `daemon.fleet.rotation` to each session."""

    async def _open(self, session, control, *, is_last_try):
        if self.current is session and not session.path.is_cut and not is_last_try:
            await self.process.distributor.open(session.path.control)
            self.schedule(0.1, lambda: self._tick(session))
        await super()._open(session, control, is_last_try=is_last_try)

    async def _tick(self, session):
        if self.current is session:
            self.schedule(self.world.rng.uniform(1.0, 5.0), lambda: self._tick(session))
            await self.process.distributor.publish()
            await self.process.distributor.repair()
            await self.process.rotator._advance()

    async def _receive(self, session):
        if self.current is session:
            with contextlib.suppress(trio.WouldBlock, trio.EndOfChannel):
                for signal in self.process.distributor._signals.receive_nowait():
                    session.path.control.ack(signal.tag)
                await self.process.distributor.fetch_and_publish(session.path.control)
        await super()._receive(session)

    async def _consume(self, session, deliveries, owner_of):
        consumer = Consumer(
            self.realm,
            owner_of,
            self._verifier,
            BODY_LIMIT,
            lambda: self.process.distributor.fetch(session.path.control),
        )
        while batch := _drain(deliveries, MAX_BATCH):
            await consumer.handle_batch(batch)


class Member(Host):
    """`on_fleet` is called with the host whenever its daemon has applied a fleet file."""

    process_type = MemberProcess

    def __init__(self, world, name, fleet, *, config, on_fleet, **others):
        self.config, self.paths, self.on_fleet = config, config.paths, on_fleet
        self.identity = load_identity(self.paths, config)
        super().__init__(world, name, fleet, **others)

    @property
    def has_rotated(self):
        return read_host_key(self.paths).gen > 1

    def new_process(self, number):
        self.identity = load_identity(self.paths, self.config)
        self.fleet = self.identity.fleet
        self.on_fleet(self)
        return super().new_process(number)

    async def reinstall(self, key, fleet_file):
        """Replace the stopped machine by one with this key and fleet file, whose empty store is a day old."""
        write_host_key(self.paths, key)
        write_rotation(self.paths, Rotation())
        self.paths.fleet_file.write_bytes(fleet_file)
        now = self.clock.now().wall
        self.replace_store(new_disk(now - 86_400_000))
        store = SyncStore(self.disk, lambda: None, self.record_write)
        await adopt_series(store, load_identity(self.paths, self.config), self.paths, now)

    def settings(self):
        settings, restored = super().settings()
        settings.me.switch_key(self.identity.key_gen)
        return settings, restored


def forward_rotation_requests(world, broker, owner):
    """Pass a broker's requests to the owner's daemon, if it is connected. Between regions, an operator does that."""
    route = broker.route

    def route_or_forward(message):
        if message.routing_key == ROTATE_KEY and (process := owner.process) and process.links[0].current:
            process.schedule(world.short_delay(), lambda: process.rotator._serve(message.body))
        return route(message)

    broker.route = route_or_forward
