"""What a feature adds to a run. `tests.sim.run.run_features` calls its methods in the order of their definitions."""

import contextlib
import functools

import msgspec

from tests.sim.sender import LIFETIMES_S
from tests.support.core.builders import fleet_of

BUSY_S = 40.0
DISCOVERY_S = 8.0


class Feature:
    """A workload, faults and invariants. The constructor runs before the hosts exist, and may change the `Stage`."""

    name = ""
    excluded_faults = frozenset()
    """The faults under which its invariants cannot be checked."""
    conflicts = ()
    """The names of the features that its model cannot be combined with."""
    is_route = False
    """Whether it is a way to send a message, so that it may never share one with another such feature."""
    send = None
    """Sends one message its own way, given the sender, the recipient and the lifetime."""
    hosts_needed = 2
    discovery_s, busy_s = DISCOVERY_S, BUSY_S
    grace_s = 0.0
    """How long faults continue after the workload."""

    def __init__(self, stage):
        self.stage, self.world = stage, stage.world

    def host_part(self, name):
        """Return a subclass of `Host` that this host must derive from, and its keyword arguments, or None."""

    def prepare(self):
        """Adjust the hosts and the sender, which now exist."""

    async def on_started(self, host):
        """Start whatever runs beside the host's daemon."""

    def schedule(self):
        """Schedule the workload and the faults within `Stage.busy_s`."""

    async def heal(self):
        """End its own faults."""

    async def recover(self):
        """Let time pass after healing, if it needs more than other features."""

    async def check_settled(self):
        """Return the violations at the time by which senders should know every outcome."""
        return []

    def check_expired(self):
        """Return the violations after all deadlines have passed."""
        return []

    def touches(self, message):
        """Return whether the run shows that this feature acted on the message."""
        return False


class Stage:
    """What the features of one run share."""

    def __init__(self, world, names):
        self.world, self.names = world, names
        self.grants = {name: set() for name in names}
        """The members of the first fleet file, with their grants beyond the default ones."""
        self.owner = DirectOwner(self)
        """Creates and revises the fleet file."""
        self.cleanup = contextlib.ExitStack()
        self.features = {}
        self.hosts = {}
        self.sender = None
        self.busy_s = BUSY_S

    def at_random(self, step, *arguments):
        """Run `step` at a random time of the workload."""
        self.world.after(self.world.rng.uniform(0.0, self.busy_s), functools.partial(step, *arguments))

    def send_soon(self, to, within_s):
        """Send a message to `to` from a random agent, in any of the ways that the run's features have."""
        rng = self.world.rng
        send = rng.choice([self.sender.send, *(one.send for one in self.features.values() if one.send)])
        sender = rng.choice([party for party in self.agents if party != to])

        async def step():
            if not self.world.faults.is_healed:
                await send(sender, to, rng.choice(LIFETIMES_S))

        self.world.after(rng.uniform(0.0, within_s), step)

    @property
    def agents(self):
        return [party for host in self.hosts.values() for party in host.parties if party.name != "human"]


class DirectOwner:
    """Hands each revision to the hosts without a broker. Each applies it in its own time."""

    def __init__(self, stage):
        self._stage = stage

    def create_fleet(self):
        self._fleet = fleet_of(self._stage.grants, grants=self._stage.grants)
        return self._fleet

    async def revise(self, withdrawn, granted, revoked):
        """Withdraw some grants from all hosts, grant others by host, and revoke the hosts in `revoked`."""
        world, changes = self._stage.world, revision(self._fleet, withdrawn, granted, revoked)
        self._fleet = msgspec.structs.replace(self._fleet, rev=self._fleet.rev + 1, **changes)
        for host in self._stage.hosts.values():
            world.after(world.rng.uniform(0.0, 5.0), functools.partial(host.apply, self._fleet))


def revision(fleet, withdrawn, granted, revoked):
    """Return the fields of `fleet` that an owner's `revise` changes."""
    hosts = {
        name: msgspec.structs.replace(entry, grants=entry.grants - withdrawn | granted.get(name, set()))
        for name, entry in fleet.hosts.items()
    }
    keys = {(name, key.gen) for name in revoked for key in fleet.hosts[name].keys}
    return {"hosts": hosts, "revoked": fleet.revoked | keys}
