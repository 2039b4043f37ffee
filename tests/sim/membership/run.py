"""The owner revokes and replaces hosts and is restored from backups, while hosts rotate keys.

Invariants:
R1. A host that has applied a revocation never trusts that key again. Only a restore makes the owner forget.
R2. In the end the trusted hosts have the same fleet file, with every revocation that succeeded. The exception is one
    that a restore erased before any of them had it.
R3. A message is never delivered if, when it was sent, either party's host had applied the revocation of one of them.
    If that was the sender's host, the send fails at once.
R4. In the end the trusted hosts accept no key of a replaced machine. A message that was reported as possibly delivered
    by that machine is not refused afterwards. `tests.sim.checker` checks that its outcome is true.

`tests.sim.wiretap` checks that a revoked key opens no later broadcast.
"""

import contextlib
import functools
import math
import random
from unittest import mock

import msgspec

from fleettrio.core.state.clock_guard import LEDGER_LOST
from fleettrio.errors import ConfigError
from fleettrio.identity import owner
from fleettrio.identity.host import import_fleet, load_fleet, load_identity
from fleettrio.identity.keys import public_key, read_host_key
from fleettrio.identity.rotation import next_key
from fleettrio.schema.rotation import Rotate
from fleettrio.wire.fleet import DEFAULT_GRANTS, series_of
from tests.sim.checker import ACCEPTED, UNDECRYPTABLE
from tests.sim.faults import SELECTABLE
from tests.sim.feature import Feature
from tests.sim.membership.member import KEY_REFUSALS, OWNER, Member, config_of, forward_rotation_requests
from tests.sim.run import run_features
from tests.sim.world import START, World
from tests.support.core.builders import FLEET

FAULTS = {"crash", "crash-at-a-commit", "link-loss", "delay", "reorder", "duplicate", "restart", "partition", "freeze"}
CHANGES = ("grant", "grant", "revocation", "rotation", "replacement", "backup", "restore", "switch-off")
CASES = (*CHANGES, "conflict")
"""The situations that the seeds must cover."""


def run_membership(seed):
    return run_features(World(seed), (_Membership,))


class KeyChanges(Feature):
    """The operators' actions on real key and fleet files, and what each host knew at which time."""

    name = "key changes"
    excluded_faults = frozenset(SELECTABLE) - FAULTS
    hosts_needed, busy_s, grace_s = 4, 60.0, 10.0
    changes, revocable = (*CHANGES, "rotation", "rotation", "rotation"), ("delta",)
    """A revocation exempts its host's messages, and would leave other features little to check if it were common."""

    def __init__(self, stage):
        super().__init__(stage)
        stage.owner, self.violations, self._key_rng = self, [], random.Random(f"keys {self.world.seed}")
        stage.cleanup.enter_context(mock.patch("secrets.token_bytes", self._token_bytes))
        self.world.faults.enabled |= set(CHANGES)
        self.configs = {name: config_of(self.world.folder, name) for name in stage.names}
        self.paths = self.configs[OWNER].paths
        self.new_key_seen = {}
        """For each pair of hosts, when the first learnt of a new key of the second."""
        self.known = {name: {} for name in stage.names}
        """For each host, when it applied the revocation of each host and key."""
        self.revoked, self.erased = set(), set()
        """The hosts whose revocation succeeded after the last restore, and before it."""
        self.replacements = []
        """The host, its last key generation and the time of each replacement."""
        self.keys = {}
        """Every public key that any revision has listed, by host and generation."""
        self.world.wiretap.revoked_keys = self._revoked_keys

    def _token_bytes(self, size):
        token = self._key_rng.randbytes(size)
        if size == 32:
            self.world.wiretap.learn(token)
        return token

    def create_fleet(self):
        grants, others = self.stage.grants, [name for name in self.configs if name != OWNER]
        for config in self.configs.values():
            load_identity(config.paths, config)
        owner.create_fleet(self.paths, FLEET, START)
        owner.change_grants(self.paths, OWNER, grants[OWNER], START)
        for name in others:
            key = public_key(read_host_key(self.configs[name].paths))
            owner.add_host(self.paths, key, DEFAULT_GRANTS | grants[name], START)
        self.backup = self.paths.fleet_file.read_bytes()
        for name in others:
            import_fleet(self.configs[name].paths, self.backup, lambda _: True)
        return load_fleet(self.paths)

    async def revise(self, withdrawn, granted, revoked):
        for name, grants in granted.items():
            await self._command(functools.partial(owner.change_grants, remove=True), name, withdrawn - grants)
            await self._command(owner.change_grants, name, grants)
        for name in revoked:
            await self._command(owner.revoke_host, name, revokes=name)

    def host_part(self, name):
        return Member, {"config": self.configs[name], "on_fleet": self._applied}

    def schedule(self):
        rng, self.hosts = self.world.rng, self.stage.hosts
        for broker in dict.fromkeys(host.broker for host in self.world.hosts):
            forward_rotation_requests(self.world, broker, self.hosts[OWNER])
        for _ in range(rng.randint(5, 12)):
            self.world.after(
                rng.uniform(0, self.stage.busy_s), functools.partial(self.change, rng.choice(self.changes))
            )

    async def check_settled(self):
        self.check_agreement()
        return []

    def check_expired(self):
        self.check_deliveries()
        return self.violations

    def touches(self, message):
        """Return whether it crossed between hosts after its sender had learnt of a new key for either."""
        source, target = message.sender.host, message.to.host
        seen_at = min(self.new_key_seen.get((source, name), math.inf) for name in (source, target))
        return source != target and any(at > seen_at for at in self.world.history.delivery_times(message))

    def _revoked_keys(self, name, ts):
        known = self.known[name]
        return [key for item, key in self.keys.items() if known.get(item, math.inf) < self.world.seconds(ts - 1)]

    def _applied(self, host):
        fleet, known = host.fleet, self.known[host.name]
        self.keys |= {(key.host, key.gen): key.key for entry in fleet.hosts.values() for key in entry.keys}
        for name in (name for name, entry in fleet.hosts.items() if any(key.gen > 1 for key in entry.keys)):
            self.new_key_seen.setdefault((host.name, name), self.world.now)
        revoked = {*fleet.revoked, *fleet.revoked_hosts()}
        if undone := sorted(map(str, known.keys() - revoked)):
            self.violations.append(f"R1 {host.name} trusts {undone[0]} again in revision {fleet.rev}")
        self.known[host.name] = {item: known.get(item, self.world.now) for item in revoked}
        self.world.faults.fault_counts["conflict"] += bool(fleet.conflicts)
        self.world.history.note("fleet", host.name, fleet.digest)

    async def change(self, kind):
        if not self.world.faults.fires_scheduled(kind):
            return
        rng, names, desk = self.world.rng, self.stage.names, self.hosts[OWNER]
        host = self.hosts[rng.choice(names)]
        match kind:
            case "grant":
                await self._command(owner.change_grants, host.name, {f"spawn:p{rng.randrange(1000)}"})
            case "revocation":
                name = rng.choice(self.revocable)
                await self._command(rng.choice((owner.revoke_host, owner.remove_host)), name, revokes=name)
            case "rotation" if process := host.process:
                params = Rotate(start=True, force=rng.random() < 0.5, retire=rng.random() < 0.5)
                self.world.history.has_missing_key |= params.retire
                await process.enter(lambda: process.rotate(params))
            case "replacement":
                await self._replace(self.hosts[rng.choice(names[1:])])
            case "backup":
                self.backup = self.paths.fleet_file.read_bytes()
            case "restore":
                if desk.process:
                    desk.process.die()
                self.paths.fleet_file.write_bytes(self.backup)
                self.known[OWNER], self.revoked, self.erased = {}, set(), self.erased | self.revoked
                for _ in range(rng.randint(0, 3)):  # before it can catch up
                    await self.change(rng.choice(("grant", "revocation")))
            case "switch-off" if host.process:
                host.is_off = True
                host.process.die()

    async def _replace(self, host):
        """Lose a machine, and join another with an empty store. Each replacement counts as made on another day."""
        fleet = load_fleet(self.paths)
        if not fleet.trusts(host.name):
            return
        if host.process:
            host.process.die()
        old = read_host_key(host.paths)
        self.replacements.append((host.name, old.gen, self.world.now))
        gen = owner.replacing_generation(fleet, host.name, START + len(self.replacements) * 86_400_000)
        key = msgspec.structs.replace(next_key(old), gen=gen)
        add = functools.partial(owner.add_host, replace=True)
        await self._command(add, public_key(key), fleet.grants(host.name))
        self.world.history.has_missing_key, self.known[host.name] = True, {}
        await host.reinstall(key, self.paths.fleet_file.read_bytes())

    async def _command(self, function, *arguments, revokes=None):
        desk = self.hosts[OWNER]
        with contextlib.suppress(ConfigError):
            function(self.paths, *arguments, desk.clock.now().wall)
            self.revoked |= {revokes} - {None}
            self.world.history.record_revocations(self.revoked)
            if desk.process:
                await desk.process.enter(desk.process.trust.reload)

    def check_agreement(self):
        owners = self.hosts[OWNER].fleet
        trusted = [host for host in self.hosts.values() if owners.trusts(host.name)]
        held = {name for name in self.erased if any(name in self.known[host.name] for host in trusted)}
        for host in trusted:
            if host.fleet.digest != owners.digest or host.fleet.conflicts:
                self.violations.append(f"R2 {host.name} has revision {host.fleet.rev}, not the owner's {owners.rev}")
            for name in sorted(filter(host.fleet.trusts, self.revoked | held)):
                self.violations.append(f"R2 {host.name} trusts {name}, whose revocation succeeded")
            for (name, gen), key in self.keys.items():
                is_replaced = series_of(gen) < series_of(read_host_key(self.hosts[name].paths).gen)
                if is_replaced and host.fleet.key(name, gen) == key:
                    self.violations.append(f"R4 {host.name} trusts generation {gen} of {name}")

    def check_deliveries(self):
        """Check R3, and exempt from the other checks what a revocation or a rotation is allowed to fail."""
        history = self.world.history
        refused = {(status.msg_id, status.gid) for status in history.statuses if status.reason.startswith(KEY_REFUSALS)}
        delivered = {(one.number, one.agent.gid) for one in history.injections}
        delivered |= {(one.number, one.client.gid) for one in history.pulls}
        for key, message in history.messages.items():
            parties = {message.sender.host, message.to.host}
            # The broker copies a broadcast to every bound queue, so only the recipient's host can withhold it.
            deciders = {message.to.host} if message.kind == "BROADCAST" else parties
            times = [self.known[host].get(party, message.sent_at) for host in deciders for party in parties]
            if key in delivered and len(parties) == 2 and min(times) < message.sent_at:
                self.violations.append(f"R3 {message.name} was delivered despite a revocation")
            sender_knew = (
                min(self.known[message.sender.host].get(party, math.inf) for party in parties) < message.sent_at
            )
            was_sent = not message.is_scheduled or message.row_gid == message.to.gid  # a restore may end it before
            is_accepted = was_sent and message.send_state in ACCEPTED
            if message.kind == "SEND" and len(parties) == 2 and sender_knew and is_accepted:
                self.violations.append(f"R3 {message.name} was accepted despite a revocation")
            is_refused = (message.msg_id, message.to.gid) in refused
            is_forgotten = any(
                name == message.sender.host and message.sent_at <= at for name, _, at in self.replacements
            )
            for name, gen, at in self.replacements:  # a restored owner can neither reach nor hear the new machine
                learned_at = self.known[OWNER].get((name, gen), math.inf)
                if (message.sender.host, message.to.host) == (OWNER, name) and at < message.sent_at < learned_at:
                    history.dropped.add(message.number)
            reasons = [one.reason for one in history.statuses if (one.msg_id, one.gid) == (message.msg_id, key[1])]
            if LEDGER_LOST in reasons and reasons[-1].startswith(UNDECRYPTABLE) and not message.retries:
                self.violations.append(f"R4 {message.name} was refused after it was reported as possibly delivered")
            if is_forgotten:
                history.exempt[key] = "sender replaced"
            elif is_refused and self.hosts[message.sender.host].has_rotated:
                history.explained_refusals[key] = KEY_REFUSALS
        history.exempt_revoked()


class _Membership(KeyChanges):
    """More revocations, under traffic of its own."""

    changes, revocable = CHANGES, ("gamma", "delta")

    def schedule(self):
        for _ in range(30):
            self.stage.at_random(self.stage.sender.send_random)
        super().schedule()
