"""Run one seed: start the hosts, apply a workload with faults, heal, let everything expire, and check the history."""

from __future__ import annotations

import contextlib
import dataclasses
import logging
import tempfile
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from unittest import mock

import structlog
import trio

from fleettrio.core.inbound.pull import LEASE_S
from fleettrio.core.model.envelopes import GatewayIdentity, human_of
from fleettrio.core.model.requests import CloneCleared
from fleettrio.core.model.settings import CoordinatorSettings
from fleettrio.core.model.topology import lead_key
from fleettrio.ids import HostId
from tests.sim.asker import Asker
from tests.sim.checker import find_violations
from tests.sim.claimant import Claimant
from tests.sim.fault_plan import schedule_host_faults
from tests.sim.files.checker import find_file_violations, settle
from tests.sim.files.folder import scaled_down
from tests.sim.forger import ROGUE_HOST, Forger, Inbox
from tests.sim.host import Host
from tests.sim.sender import REPLY_LIFETIME_S, Sender
from tests.sim.world import VirtualClock, World
from tests.support.core.builders import FLEET, fleet_of, seed_of
from tests.support.core.leads import LEADS, leads_fleet, mailbox_gid

__all__ = (
    "HEALING_S",
    "Run",
    "heal",
    "run_seed",
    "run_world",
    "skip_past_expiry",
    "start_workload",
    "wait_for_recovery",
)

NAMES = ("alpha", "beta", "gamma")
DISCOVERY_S = 8.0
BUSY_S = 40.0
REQUIRED_SHARE = 0.25
"""The fraction of hosts that require encryption."""
HEALING_S = LEASE_S + 5.0
"""Long enough for every client to confirm its messages or for its lease to expire."""
CLONE_DETECTION_S = 40.0
"""Long enough for a host and its clone to detect each other once faults have stopped."""


@dataclasses.dataclass(frozen=True, slots=True)
class Run:
    """The result of one seed."""

    seed: int
    violations: list[str]
    fault_counts: dict[str, int]
    events: int
    digest: str


def run_seed(seed: int, faults: Sequence[str] = ()) -> Run:
    """Simulate `seed` to the end and check the guarantees. `faults` replaces the kinds that the seed would choose."""
    world = World(seed)
    world.faults.enabled = set(faults) or world.faults.enabled
    return run_world(world, _simulate)


def run_world(world: World, simulate: Callable[[World], Awaitable[list[str] | None]]) -> Run:
    """Run a simulation, which may return violations of its own, and check its history."""
    with (
        _suppress_logs(),
        scaled_down(),
        mock.patch("os.fsync"),
        tempfile.TemporaryDirectory() as folder,
    ):
        world.folder = Path(folder)
        own = trio.run(simulate, world, clock=VirtualClock(world))
        of_files = find_file_violations(world)
    violations = [*world.wiretap.violations, *of_files, *find_violations(world.history), *(own or ())]
    return Run(world.seed, violations, dict(world.faults.fault_counts), world.events, world.history.digest)


async def _simulate(world: World) -> list[str]:
    rng = world.rng
    names = NAMES[: rng.choice((2, 2, 3))]
    fleet = fleet_of((*names, ROGUE_HOST))
    leads = _leads(world, names)
    hosts = [Host(world, name, fleet, lead) for name, lead in zip(names, leads, strict=True)]
    world.wiretap.learn(seed_of(ROGUE_HOST))
    for host in hosts:
        host.requires_encryption = world.tampering_rng.random() < REQUIRED_SHARE
        await host.start()
    sender = start_workload(world, hosts)
    inboxes = [Inbox(party.gid, party.gid, party.host, party.is_push) for host in hosts for party in host.parties]
    world.broker.forger = Forger(world, world.broker, FLEET, inboxes)
    mailboxes = [Inbox(lead_key(lead.coord_id), lead.me.gid, lead.me.host) for lead in leads if lead]
    world.leads.forger = Forger(world, world.leads, LEADS, mailboxes)
    world.faults.is_healed = True
    await world.run_until(DISCOVERY_S)
    world.faults.is_healed = False
    for _ in range(rng.randint(12, 30)):
        world.after(rng.uniform(0.0, BUSY_S), sender.send_random)
    for _ in range(rng.randint(1, 6)):
        world.after(rng.uniform(0.0, BUSY_S), world.ask_question)
    for _ in range(world.leads_rng.randint(2, 8) if world.has_leads else 0):
        world.after(world.leads_rng.uniform(0.0, BUSY_S), sender.coordinate)
    claimant = Claimant(world, hosts)
    claimant.schedule(BUSY_S)
    schedule_host_faults(world, hosts, 0.0, BUSY_S)
    await world.run_until(DISCOVERY_S + BUSY_S)
    await heal(world, hosts)
    await wait_for_recovery(world, hosts)
    violations = claimant.violations()
    await skip_past_expiry(world, hosts)
    return violations


def start_workload(world: World, hosts: list[Host]) -> Sender:
    """Let the agents reply to messages and answer questions."""
    world.hosts = hosts
    sender, asker = Sender(world, hosts), Asker(world, hosts)
    for host in hosts:
        for agent in host.agents.values():
            agent.reply = sender.reply
        for client in host.clients:
            client.answer = asker.answer
    world.ask_question = asker.ask
    return sender


def _leads(world: World, names: Sequence[str]) -> list[CoordinatorSettings | None]:
    """Return each host's coordinator settings, choosing either a pull agent or a push agent as its lead."""
    if not world.has_leads:
        return [None] * len(names)
    fleet = leads_fleet({ROGUE_HOST: "", **{name: f"lead-{name}" for name in names}}, reporters=())
    return [
        CoordinatorSettings(
            me=GatewayIdentity(HostId(name), LEADS, mailbox_gid(name), human_of(LEADS, HostId(name)), key_gen=1),
            coord_id=f"lead-{name}",
            lead=world.leads_rng.choice(("lead", "w1")),
            fleet=fleet,
        )
        for name in names
    ]


async def heal(world: World, hosts: list[Host]) -> None:
    """Stop injecting faults and restore every host to normal operation."""
    world.faults.is_healed = True
    for host in [*hosts, *world.clones]:
        host.is_partitioned = host.is_off = False
        host.clock.set_skew(0)
        host.folder.fails_writes, host.folder.has_space = False, True
        host.disk.execute("PRAGMA query_only = OFF")
        if host.process:
            host.process.freeze(0.0)
        for agent in host.agents.values():
            agent.has_draft = False
        await host.start()
    for clone in world.clones:
        await _remove_clone(world, next(host for host in hosts if host.name == clone.name), clone)
    await world.pass_time(2.0)
    for host in hosts:
        # A host's own heartbeats look like a clone's if they are duplicated after its clock was set back.
        if host.has_clone_error:
            await _clear_clone_error(host)
    world.history.healed_at = world.now


async def wait_for_recovery(world: World, hosts: list[Host]) -> None:
    """Let the hosts finish their work after `heal`."""
    await world.pass_time(HEALING_S)
    if stopped := [host for host in hosts if host.has_clone_error]:
        # A delayed heartbeat from when the clock was ahead looked like a clone. Clear the error and wait again.
        for host in stopped:
            await _clear_clone_error(host)
        await world.pass_time(HEALING_S)
    await settle(world)


async def _clear_clone_error(host: Host) -> None:
    """Confirm, as the operator, that no other machine uses the host's key."""
    process = host.process
    if process:
        await process.enter(lambda: process.executor.handle(CloneCleared(process.calls.new())))


async def _remove_clone(world: World, host: Host, clone: Host) -> None:
    """Check that the host or its clone detected the other, then switch the clone off and clear the error."""
    await world.pass_time(CLONE_DETECTION_S)
    if not (host.has_clone_error or clone.has_clone_error) and not world.history.has_large_skew:
        world.history.presence_violations.append(f"neither {host.name} nor its clone stopped")
    clone.is_off = True
    if clone.process:
        clone.process.die()
    await _clear_clone_error(host)


async def skip_past_expiry(world: World, hosts: list[Host]) -> None:
    """Suspend all hosts until every message has expired. Replies have the longest lifetime."""
    for seconds in (2_000.0, REPLY_LIFETIME_S + 60.0):
        world.now += seconds
        for host in hosts:
            if host.process:
                host.process.lose("suspended")
        await world.pass_time(30.0)


@contextlib.contextmanager
def _suppress_logs() -> Iterator[None]:
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    try:
        yield
    finally:
        structlog.reset_defaults()
