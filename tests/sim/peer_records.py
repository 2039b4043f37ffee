"""A run in which a host is switched off, and the arbiter of its claim restarts before it has stored every heartbeat.

R1. The stored time of the last heartbeat is less than a minute behind, and exact after a shutdown.
R2. A replayed heartbeat does not make the host seem to have been online later than it was.
R3. The claim lapses no sooner than ten minutes after the last heartbeat, and at most a minute later.
"""

from fleettrio.core.control.claims import LEASE_MS
from fleettrio.core.fleet.peer_records import MAX_LAG_MS
from fleettrio.core.model.requests import RpcRequested
from fleettrio.daemon.store.snapshot import load_contents
from fleettrio.ids import Now
from fleettrio.wire.gids import new_msg_id
from tests.sim.host import Host
from tests.sim.run import DISCOVERY_S, NAMES, run_world, start_workload
from tests.sim.world import LARGE_SKEW_MS, World
from tests.support.core.builders import TRACE, fleet_of, salt_of

KEY = "issue-149"
TRANSIT_MS = 1_000
"""The allowed difference between the times at which a heartbeat was written and received."""


def run_peer_records(seed):
    return run_world(World(seed), _simulate)


async def _simulate(world):
    rng = world.rng
    arbiter, holder = hosts = [Host(world, name, fleet_of(NAMES[:2])) for name in NAMES[:2]]
    start_workload(world, hosts)
    world.faults.enabled = set()
    for host in hosts:
        host.clock.set_skew(rng.randint(-LARGE_SKEW_MS, LARGE_SKEW_MS))
        await host.start()
    await world.run_until(DISCOVERY_S)
    await _claim(holder, arbiter)
    await world.pass_time(rng.uniform(10.0, 130.0))
    holder.is_off = True
    holder.process.die()
    await world.pass_time(rng.uniform(1.0, 8.0))
    last = _peer(arbiter, holder)
    is_clean = await _stop(arbiter, rng.choice(("crash", "shutdown", "shutdown without a session")))
    (stored,) = load_contents(arbiter.disk, arbiter.clock.now().wall).peers
    violations = []
    if last.heard_at - stored.heard_at >= MAX_LAG_MS or (is_clean and stored != last):
        violations.append(f"R1 the stored heartbeat is {last.seq - stored.seq} behind")
    await world.pass_time(8.0)
    violations += _check_lease(arbiter, last.heard_at)
    for _, heartbeat in list(world.broker.heartbeats):
        if heartbeat.routing_key == f"roster.{holder.name}._gateway":
            world.broker.put(heartbeat)
    await world.pass_time(2.0)
    if (gained_ms := _peer(arbiter, holder).heard_at - last.heard_at) > TRANSIT_MS:
        violations.append(f"R2 a replay shows {holder.name} online {gained_ms} ms after its last heartbeat")
    return violations + _check_lease(arbiter, last.heard_at)


def _peer(viewer, host):
    return viewer.process.executor.gateway.roster.peers[host.name]


async def _claim(holder, arbiter):
    process, party = holder.process, holder.parties[0]
    request = RpcRequested(
        call=process.calls.new(),
        host=arbiter.name,
        name="claim",
        args={"key": KEY, "gid": party.gid, "salt": salt_of(party.name)},
        msg_id=new_msg_id(holder.clock.now().wall, bytes(10)),
        trace_id=TRACE,
        limit_s=10.0,
    )
    await process.enter(lambda: process.executor.handle(request))


async def _stop(host, how):
    """End the host's process, which then restarts. Return whether it was shut down."""
    process = host.process
    if how == "shutdown without a session":
        process.lose("reset by peer")
        await host.world.pass_time(0.1)
    if how != "crash":
        await process.enter(process.leave)
    process.die()
    return how != "crash"


def _check_lease(arbiter, heard_at):
    claims = arbiter.process.executor.gateway.components.claims
    early, late = (
        claims.is_lapsed(claims.rows[KEY], Now(heard_at + LEASE_MS + extra_ms, arbiter.clock.now().mono))
        for extra_ms in (0, MAX_LAG_MS + 1)
    )
    return [f"R3 the claim lapses too {'early' if early else 'late'}"] if early or not late else []
