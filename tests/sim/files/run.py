"""A run in which most messages have files, under the faults of `tests.sim.run` or, in some runs, none."""

import functools

from fleettrio.config.settings import FilesSection
from tests.sim.fault_plan import schedule_host_faults
from tests.sim.files.checker import settle
from tests.sim.files.folder import PUSH_BYTES
from tests.sim.history import TRANSFER_S
from tests.sim.host import Host
from tests.sim.run import BUSY_S, DISCOVERY_S, HEALING_S, NAMES, heal, run_world, skip_past_expiry, start_workload
from tests.sim.sender import LIFETIMES_S
from tests.sim.world import World
from tests.support.core.builders import fleet_of

FAULTLESS_SHARE, QUOTA_SHARE, TRICKLE_SHARE, STORE_FAILURE_SHARE = 0.12, 0.25, 0.3, 0.3
TRICKLE_S = 15.0


def run_files(seed):
    world = World(seed, has_files=True)
    world.has_leads = world.has_tampering = False
    world.faults.enabled -= {"cloned-state", "clock-skew"}  # they disable most of the checks
    if world.files_rng.random() < STORE_FAILURE_SHARE:
        world.faults.enabled.add("store-failure")
    if world.files_rng.random() < FAULTLESS_SHARE:
        world.faults.enabled.clear()
        world.faults.fault_counts["no-faults"] += 1
    return run_world(world, _simulate)


async def _simulate(world):
    rng = world.rng
    names = NAMES[: rng.choice((2, 2, 2, 3))]
    hosts = [Host(world, name, fleet_of(names)) for name in names]
    if rng.random() < QUOTA_SHARE:
        hosts[1].folder.limits = FilesSection(message_bytes=3 * PUSH_BYTES, store_bytes=8 * PUSH_BYTES)
        world.history.lacked_space.add(hosts[1].name)
    sender = start_workload(world, hosts)
    sender.attachments.chance = 0.75
    world.faults.is_healed = True
    for host in hosts:
        await host.start()
    await world.run_until(DISCOVERY_S)
    world.faults.is_healed = False
    for _ in range(rng.randint(3, 8)):
        world.after(rng.uniform(0, BUSY_S), sender.send_random)
    for _ in range(4):  # bursts between one pair reveal reordering
        source, target = rng.sample(hosts, 2)
        parties, at = (rng.choice(source.parties), rng.choice(target.parties)), rng.uniform(0, BUSY_S - 2)
        send = rng.choice((sender.send, sender.send, sender.send_queued, sender.send_scheduled))
        for _ in range(rng.randint(1, 4)):
            world.after(at + 2 * rng.random(), functools.partial(send, *parties, rng.choice(LIFETIMES_S)))
    schedule_host_faults(world, hosts, 0, BUSY_S)
    await world.pass_time(BUSY_S)
    await heal(world, hosts)
    if rng.random() < TRICKLE_SHARE:
        await _trickle(world, sender, *rng.sample(hosts, 2))
    else:
        await world.pass_time(HEALING_S)
    await settle(world)
    await skip_past_expiry(world, hosts)


async def _trickle(world, sender, source, target):
    """Keep sending small new files, which must not postpone the repair of an earlier transfer."""
    world.faults.fault_counts["trickle"] += 1
    sender.attachments.chance, sender.attachments.sizes, sender.attachments.reuse_chance = 1.0, (20,), 0.0
    while world.now < world.history.healed_at + TRANSFER_S - TRICKLE_S:
        await sender.send(source.parties[0], target.parties[1], 15)
        await world.pass_time(TRICKLE_S)
