"""A run in which the broker gives up on messages and a host reports them, although a copy has arrived or is replayed.

The checker requires that no message is both failed and delivered. Each must also have an outcome in the end.
"""

import functools

from fleettrio.core.model.requests import ReportRequested
from fleettrio.core.model.topology import MSG
from fleettrio.core.receipts.dead_letters import build_report
from fleettrio.wire.deaths import Death
from fleettrio.wire.headers import read_header_table
from fleettrio.wire.signing import parse_delivery
from tests.sim.broker import DUPLICATE_DELAYS_S, Broker, members_of
from tests.sim.checker import TERMINAL
from tests.sim.fault_plan import schedule_host_faults
from tests.sim.host import Host
from tests.sim.run import (
    BUSY_S,
    DISCOVERY_S,
    NAMES,
    heal,
    run_world,
    skip_past_expiry,
    start_workload,
    wait_for_recovery,
)
from tests.sim.tiers import TOLERATED, Tier
from tests.sim.world import World
from tests.support.broker_model.message import encode_table
from tests.support.core.builders import fleet_of

CHANCE = 1 / 4
CAUSES = ("expired", "maxlen", "delivery_limit")


async def report(reporter, message, gid, cause):
    """Let `reporter` report a message as dead-lettered from the inbox of `gid`, unless its daemon is down."""
    item = parse_delivery(read_header_table(encode_table(message.headers)), message.body, body_limit=2**20)
    found = build_report(item, Death(cause, f"agent.{gid}.inbox", MSG, 1, 0), reporter.fleet)
    if found and (process := reporter.process):
        await process.enter(lambda: process.executor.handle(ReportRequested(process.calls.new(), found)))


class _Broker(Broker):
    def route(self, message):
        world, rng = self._world, self._world.rng
        if message.exchange != MSG or world.faults.is_healed or rng.random() >= CHANCE:
            return super().route(message)
        world.faults.fault_counts["given-up"] += 1
        for member in members_of(message):
            gid = member.routing_key
            if gid.startswith("broadcast."):
                gid = rng.choice(rng.choice(world.hosts).parties).gid
            step = functools.partial(report, world.hosts[0], member, gid, rng.choice(CAUSES))
            world.after(rng.choice((0.001, 0.1, 3.0)), step)
        self._record_drop(message)
        if rng.random() < 0.3:
            return super().route(message)  # its host may store it before the broker gives up
        world.after(rng.choice(DUPLICATE_DELAYS_S), self._duplicate(message))
        return True, True


def run_given_up(seed):
    world = World(seed, has_files=False)
    world.broker = _Broker(world)
    return run_world(world, _simulate)


async def _simulate(world):
    hosts = [Host(world, name, fleet_of(NAMES, reporters=NAMES[:1])) for name in NAMES]
    sender = start_workload(world, hosts)
    world.faults.enabled &= {*TOLERATED, "lost-receipt"}
    world.tier = Tier.A  # a replayed message is out of order
    world.faults.is_healed = True
    for host in hosts:
        await host.start()
    await world.run_until(DISCOVERY_S)
    world.faults.is_healed = False
    for _ in range(20):
        world.after(world.rng.uniform(0.0, BUSY_S), sender.send_random)
    schedule_host_faults(world, hosts, 0.0, BUSY_S)
    await world.pass_time(BUSY_S)
    await heal(world, hosts)
    await wait_for_recovery(world, hosts)
    await skip_past_expiry(world, hosts)
    last = {(status.msg_id, status.gid): status for status in world.history.statuses}
    world.faults.fault_counts["blocked"] = sum(one.source == "report" for one in last.values())
    ends = [(one, last.get((one.msg_id, one.row_gid))) for one in world.history.messages.values()]
    return [
        f"P1 {one.name} is still {end.state} ({end.reason})" for one, end in ends if end and end.state not in TERMINAL
    ]
