"""A run whose workload is pool tasks and queued sends, under the faults of `tests.sim.run`.

After the run, each task counts as a message to the member that its last status names. The checker then reports a
delivery to any other member, as it does a wrong outcome.
"""

from __future__ import annotations

import dataclasses
import functools

from tests.sim.fault_plan import schedule_host_faults
from tests.sim.files.checker import settle
from tests.sim.host import Host
from tests.sim.run import BUSY_S, DISCOVERY_S, HEALING_S, NAMES, Run, heal, run_world, skip_past_expiry, start_workload
from tests.sim.sender import LIFETIMES_S, POOL
from tests.sim.world import World
from tests.support.core.builders import fleet_of

__all__ = ("run_pool_seed",)


def run_pool_seed(seed: int) -> Run:
    """Simulate `seed` to the end and check the guarantees."""
    world = World(seed)
    world.faults.enabled.discard("cloned-state")  # both copies of a store would hand out its tasks
    return run_world(world, _simulate)


async def _simulate(world: World) -> list[str]:
    rng, fleet = world.rng, fleet_of(NAMES)
    hosts = [Host(world, name, fleet) for name in NAMES]
    for host in hosts:
        await host.start()
    sender = start_workload(world, hosts)
    world.faults.is_healed = True
    await world.run_until(DISCOVERY_S)
    world.faults.is_healed = False
    agents = [party for host in hosts for party in host.parties if party.name != "human"]
    for host in hosts[:2]:
        operator, members = host.parties[0], rng.sample(agents, rng.randint(2, 5))
        remote = rng.choice([party for party in agents if party.host != host.name])
        for _ in range(rng.randint(4, 8)):
            task = functools.partial(sender.send_task, operator, members, rng.choice(LIFETIMES_S))
            world.after(rng.uniform(0.0, BUSY_S), task)
            queued = functools.partial(sender.send_queued, operator, remote, rng.choice(LIFETIMES_S))
            world.after(rng.uniform(0.0, BUSY_S), queued)
    schedule_host_faults(world, hosts, 0.0, BUSY_S)
    await world.run_until(DISCOVERY_S + BUSY_S)
    await heal(world, hosts)
    await world.pass_time(2 * HEALING_S)
    await settle(world)
    await skip_past_expiry(world, hosts)
    _assign_tasks(world, hosts)
    return [problem for host in hosts for problem in _left_behind(host)]


def _assign_tasks(world: World, hosts: list[Host]) -> None:
    history, counts = world.history, world.faults.fault_counts
    parties = {party.gid: party for host in hosts for party in host.parties}
    for key, task in [(key, message) for key, message in history.messages.items() if message.route == "any"]:
        gids = [status.gid for status in history.statuses if status.msg_id == task.msg_id]
        counts["task-moved"] += len(parties.keys() & gids) > 1
        if gids:
            task.to = parties.get(gids[-1]) or dataclasses.replace(POOL, gid=gids[-1])
            history.messages[task.number, task.to.gid] = history.messages.pop(key)
    counts["sent-offline"] += sum(m.route == "queue" and m.send_state == "queued" for m in history.messages.values())


def _left_behind(host: Host) -> list[str]:
    queries = {
        "several rows for one task": "SELECT msg_id FROM outbox WHERE pool <> '' GROUP BY msg_id HAVING count(*) > 1",
        "the job of a finished task": "SELECT id FROM due WHERE what = 'task'",
        "a finished message to resend": "SELECT msg_id FROM outbox WHERE owes = 'words'",
    }
    return [f"{host.name} keeps {what}" for what, query in queries.items() if host.disk.execute(query).fetchone()]
