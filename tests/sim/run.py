"""Run one seed: start the hosts, apply the features' workloads with faults, heal, let everything expire, and check."""

import contextlib
import dataclasses
import functools
import logging
import tempfile
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path

import structlog
import trio

from fleettrio.core.inbound.pull import LEASE_S
from fleettrio.core.model.requests import CloneCleared
from fleettrio.wire.fleet import Fleet
from tests.sim.asker import Asker
from tests.sim.checker import find_violations
from tests.sim.fault_plan import schedule_host_faults
from tests.sim.feature import BUSY_S, DISCOVERY_S, Feature, Stage
from tests.sim.files.checker import find_file_violations, settle
from tests.sim.files.folder import scaled_down
from tests.sim.host import Host, combine
from tests.sim.meetings import find_meetings
from tests.sim.messages import Forgery, Leads, Messages
from tests.sim.sender import REPLY_LIFETIME_S, Sender
from tests.sim.shortcuts import shortcuts
from tests.sim.silent_waits import find_late_tasks, find_silent_waits, show_a_turn
from tests.sim.tiers import Tier
from tests.sim.world import VirtualClock, World

__all__ = (
    "BUSY_S",
    "DISCOVERY_S",
    "HEALING_S",
    "Run",
    "heal",
    "run_features",
    "run_seed",
    "run_world",
    "skip_past_expiry",
    "start_workload",
    "wait_for_recovery",
)

NAMES = ("alpha", "beta", "gamma")
ALL_NAMES = (*NAMES, "delta")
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
    messages: int = 0
    exemptions: dict[str, int] = dataclasses.field(default_factory=dict)
    """How many messages each exemption removed from a check."""
    meetings: frozenset[frozenset[str]] = frozenset()
    """The sets of features that met (`tests.sim.meetings`)."""
    tier: Tier = Tier.A


def run_seed(seed: int, faults: Sequence[str] = ()) -> Run:
    """Run the main preset. `faults` replaces the kinds that the seed would choose."""
    world = World(seed)
    world.faults.enabled = set(faults) or world.faults.enabled
    features = (Messages, Leads, Forgery) if world.has_leads else (Messages, Forgery)
    return run_features(world, features, hosts=world.rng.choice((2, 2, 3)), starts_under_faults=True)


def run_features(
    world: World, features: Sequence[type[Feature]], *, hosts: int = 3, starts_under_faults: bool = False
) -> Run:
    """Simulate the features together on at least this many hosts, and check the guarantees."""
    stage = Stage(world, ALL_NAMES[: max(hosts, *(feature.hosts_needed for feature in features))])
    world.faults.enabled -= {kind for feature in features for kind in feature.excluded_faults}
    world.faults.is_healed = not starts_under_faults
    with stage.cleanup:
        run = run_world(world, functools.partial(_simulate, stage, features))
    return dataclasses.replace(run, meetings=find_meetings(world.history, stage.features.values()))


def run_world(world: World, simulate: Callable[[World], Awaitable[list[str] | None]]) -> Run:
    """Run a simulation, which may return violations of its own, and check its history."""
    with (
        _suppress_logs(),
        scaled_down(),
        shortcuts(),
        tempfile.TemporaryDirectory() as folder,
    ):
        world.folder = Path(folder)
        own = trio.run(simulate, world, clock=VirtualClock(world))
        of_files = find_file_violations(world)
    history, exemptions = world.history, world.exemptions
    messages = len(history.messages)
    violations = [*world.wiretap.violations, *of_files, *find_violations(history, exemptions), *(own or ())]
    counts = dict(world.faults.fault_counts)
    return Run(
        world.seed, violations, counts, world.events, history.digest, messages, dict(exemptions), tier=world.tier
    )


async def _simulate(stage: Stage, types: Sequence[type[Feature]], world: World) -> list[str]:
    features = [feature(stage) for feature in types]
    stage.features = {feature.name: feature for feature in features}
    stage.busy_s = max(feature.busy_s for feature in features)
    fleet = stage.owner.create_fleet()
    stage.hosts = {name: _new_host(world, name, fleet, features) for name in stage.names}
    hosts = list(stage.hosts.values())
    stage.sender = start_workload(world, hosts)
    for feature in features:
        feature.prepare()
    discovery_s = max(feature.discovery_s for feature in features)
    _plan_faults(stage, discovery_s)
    for host in hosts:
        await host.start()
        for feature in features:
            await feature.on_started(host)
    world.faults.is_healed = True
    await world.run_until(discovery_s)

    world.faults.is_healed = False
    for feature in features:
        feature.schedule()
    schedule_host_faults(world, hosts, 0.0, stage.busy_s)
    await world.pass_time(stage.busy_s + max(feature.grace_s for feature in features))

    for feature in features:
        await feature.heal()
    await heal(world, hosts)
    for feature in features:
        await feature.recover()
    await wait_for_recovery(world, hosts)
    violations = [violation for feature in features for violation in await feature.check_settled()]
    await show_a_turn(world)
    violations += find_late_tasks(world) if world.tier is Tier.C else []
    await skip_past_expiry(world, hosts)
    await show_a_turn(world)
    violations += find_silent_waits(world)
    return violations + [violation for feature in features for violation in feature.check_expired()]


def _plan_faults(stage: Stage, from_s: float) -> None:
    """Fix the run's faults, and with them its tier. Kinds that cannot occur in this run do not count."""
    world = stage.world
    if Forgery.name not in stage.features:
        world.faults.enabled -= {"forgery", "rogue-host", "tampering"}
    if world.faults.enabled.isdisjoint({"clock-skew", "clock-step"}):
        world.faults.enabled.discard("large-skew")
    feature_count = len(stage.features.keys() - {Messages.name})
    world.tier = world.faults.plan(world.seed, feature_count, from_s, from_s + stage.busy_s * 0.75)


def _new_host(world: World, name: str, fleet: Fleet, features: Sequence[Feature]) -> Host:
    parts = [part for feature in reversed(features) if (part := feature.host_part(name))]
    arguments = {key: value for _, each in parts for key, value in each.items()}
    return combine(*(base for base, _ in parts if base is not Host), Host)(world, name, fleet, **arguments)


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
    await world.run_until(world.history.healed_at + HEALING_S)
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
