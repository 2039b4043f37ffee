"""A simulated host whose fleet file and signing key change."""

import msgspec

from fleettrio.core.model.events import TrustChanged
from fleettrio.wire.fleet import HostKey
from fleettrio.wire.fleetfile import combine_files, read_fleet, sign_fleet
from fleettrio.wire.signing import Signer
from tests.sim.host import Host
from tests.support.core.builders import FLEET, seed_of

OWNER_SEED = seed_of("the owner")


def signed(fleet):
    return sign_fleet(fleet, OWNER_SEED)


class Member(Host):
    """Installs a file as soon as its broker has it. A real gateway fetches it before it would refuse a message."""

    def __init__(self, world, name, fleet, *, network, **others):
        super().__init__(world, name, fleet, **others)
        self.network, self.file = network, signed(fleet)
        self.signer = Signer(FLEET, name, 1, seed_of(name))
        self.seeds = [seed_of(name)]
        network.members.append(self)

    def install(self, file):
        file = combine_files(self.file, file, pinned_owner=self.fleet.owner_key)
        if file != self.file:
            self.file, self.fleet = file, read_fleet(file, pinned_owner=None)
            if process := self.process:
                process.links[0]._verifier.set_fleet(self.fleet)
                process.schedule(0, lambda: process.executor.handle(TrustChanged(self.fleet)))

    async def rotate(self, *, retire=False):
        """Switch to a new key, which only this host's region is told about."""
        fleet, gen = self.network.fleet, self.signer.key_gen + 1
        self.seeds = [*([] if retire else self.seeds), seed_of(f"{self.name} {gen}")]
        self.signer.add_key(gen, self.seeds[-1])
        self.world.history.has_missing_key |= retire
        self.world.wiretap.learn(self.seeds[-1])
        entry = fleet.hosts[self.name]
        keys = (*entry.keys, HostKey(self.name, gen, self.signer.public_key))
        self.revise(
            hosts={**fleet.hosts, self.name: msgspec.structs.replace(entry, keys=keys)},
            revoked=fleet.revoked | {(self.name, key.gen) for key in entry.keys if retire},
        )
        self._use_key()

    def revoke(self, host):
        fleet = self.network.fleet
        self.revise(revoked=fleet.revoked | {(host.name, key.gen) for key in fleet.hosts[host.name].keys})

    def revise(self, **changes):
        """Sign the next revision, and publish it on this host's broker."""
        file = signed(msgspec.structs.replace(self.network.fleet, rev=self.network.fleet.rev + 1, **changes))
        self.network.fleet = read_fleet(file, pinned_owner=None)
        self.broker.distribute(file)

    async def start(self):
        if self.broker:
            for file in self.broker.fleet_files:
                self.install(file)
        await super().start()
        self._use_key()

    def _use_key(self):
        if self.process:
            self.process.links[0]._signer = self.signer
            self.process.opener.set_seeds(self.seeds)
            self.process.executor.gateway.settings.me.switch_key(self.signer.key_gen)
