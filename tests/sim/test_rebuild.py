"""The guarantees hold when the broker is rebuilt without its messages, and senders learn which were lost."""

from tests.sim.fault_plan import schedule_host_faults
from tests.sim.host import Host
from tests.sim.run import BUSY_S, DISCOVERY_S, heal, run_world, skip_past_expiry, start_workload, wait_for_recovery
from tests.sim.tasks.losses import disconnect
from tests.sim.world import World
from tests.support.core.builders import fleet_of

NAMES = ("alpha", "beta", "gamma")
FAULTS = {"crash", "crash-at-a-commit", "link-loss", "delay", "slow-data-lane", "restart", "partition", "freeze"}


async def keep_busy(world, sender, hosts):
    for _ in range(20):
        world.after(world.rng.uniform(0.0, BUSY_S), sender.send_random)
    schedule_host_faults(world, hosts, 0.0, BUSY_S / 2)
    await world.pass_time(BUSY_S)


async def simulate(world):
    world.faults.enabled &= FAULTS
    hosts = [Host(world, name, fleet_of(NAMES), None) for name in NAMES]
    world.faults.is_healed = True
    for host in hosts:
        await host.start()
    sender = start_workload(world, hosts)
    await world.run_until(DISCOVERY_S)
    world.faults.is_healed = False
    disconnect(hosts[-1])
    await keep_busy(world, sender, hosts[:-1])
    for _ in range(2):  # a partition that was in progress ends by itself
        for host in hosts:
            disconnect(host)
        await world.pass_time(world.rng.uniform(10.0, 40.0))
    for host in hosts:
        disconnect(host)
    await world.pass_time(1.0)
    world.broker.rebuild()
    for host in hosts:
        host.is_partitioned = False
    await keep_busy(world, sender, hosts)
    await heal(world, hosts)
    await wait_for_recovery(world, hosts)
    world.faults.fault_counts["reported-lost"] = sum(each.reason == "broker-rebuilt" for each in world.history.statuses)
    await skip_past_expiry(world, hosts)


def test_a_message_that_is_reported_as_lost_is_never_delivered():
    runs = [run_world(World(seed, has_files=False), simulate) for seed in range(5)]
    assert [run for run in runs if run.violations] == []
    assert any(run.fault_counts["reported-lost"] for run in runs)
