"""A run in which one host cannot decrypt for a while, as when it has retired the key that messages were sealed for.

E5. If nothing is lost on the way, each sender learns of the refusal, which quotes the wire leaf, and its retry arrives.
"""

import functools

from tests.sim.checker import UNDECRYPTABLE
from tests.sim.files.checker import settle
from tests.sim.host import Host
from tests.sim.run import DISCOVERY_S, HEALING_S, NAMES, heal, run_world, skip_past_expiry, start_workload
from tests.sim.world import World
from tests.support.core.builders import fleet_of, seed_of

FAULTS = {"delay", "reorder", "duplicate"}
BUSY_S, SETTLE_S = 5.0, 60.0


def run_missing_key(seed):
    return run_world(World(seed), _simulate)


def shows_refusal(status):
    """A message that was published twice stays `unknown`, and has the refusal of one copy in its detail."""
    has_other_copy = (status.state, status.reason) == ("unknown", "other-copy")
    return (status.detail if has_other_copy else status.reason).startswith(UNDECRYPTABLE)


async def _simulate(world):
    rng, history, fleet = world.rng, world.history, fleet_of(NAMES)
    hosts = [Host(world, name, fleet) for name in NAMES]
    sender = start_workload(world, hosts)
    sender.cancel_chance = 0
    world.faults.enabled &= FAULTS
    world.tier = world.faults.plan(world.seed, 1, DISCOVERY_S, DISCOVERY_S + BUSY_S)
    world.faults.is_healed = True
    for host in hosts:
        await host.start()
    await world.run_until(DISCOVERY_S)
    world.faults.is_healed = False
    recipient, *others = rng.sample(hosts, len(hosts))
    recipient.process.opener.set_seeds([seed_of("another key")])
    history.has_missing_key = True
    for _ in range(6):
        parties = rng.choice(rng.choice(others).parties), rng.choice(recipient.parties)
        world.after(rng.uniform(0, BUSY_S), functools.partial(sender.send, *parties, 1_800))
    await world.pass_time(BUSY_S)
    await heal(world, hosts)
    await world.pass_time(SETTLE_S)
    messages = list(history.messages.values())
    refused = {status.msg_id for status in history.statuses if shows_refusal(status)}
    violations = [f"E5 {one.name} is not shown as refused" for one in messages if one.msg_id not in refused]
    recipient.process.opener.set_seeds([seed_of(recipient.name)])
    for message in messages:
        sender.retry_soon(message)
    await world.pass_time(HEALING_S)
    await settle(world)
    await skip_past_expiry(world, hosts)
    arrived = {status.msg_id for status in history.statuses if status.state in ("injected", "drained", "unconfirmed")}
    return violations + [f"E5 the retry of {one.name} was lost" for one in messages if one.msg_id not in arrived]
