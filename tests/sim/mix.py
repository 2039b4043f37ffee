"""Simulate any combination of features. A seed selects its features, as it does its faults."""

import random

from tests.sim.files.run import Files
from tests.sim.membership.run import KeyChanges
from tests.sim.messages import Forgery, Leads, Messages
from tests.sim.pausing import Pauses
from tests.sim.pools import Pools, QueuedSends, ScheduledSends
from tests.sim.regions.run import Relays
from tests.sim.run import run_features
from tests.sim.spawning import Spawns
from tests.sim.ssh_links import SshLinks
from tests.sim.steering.run import Steering
from tests.sim.tasks.run import Tasks
from tests.sim.tiers import MAX_FEATURES, Tier, target_tier
from tests.sim.world import World

FEATURES = {
    feature.name: feature
    for feature in (
        Files,
        Pools,
        QueuedSends,
        ScheduledSends,
        Spawns,
        Pauses,
        Steering,
        Tasks,
        KeyChanges,
        Relays,
        Leads,
        Forgery,
        SshLinks,
    )
}
"""In the order of their construction. `Files` may switch off all earlier faults, and `Relays` needs the final owner."""
SHARE = 0.5
"""The fraction of seeds that select each feature, unless it conflicts with an earlier one."""


def simulate(seed, features=None):
    """Run plain messages together with the named features, or with those that the seed selects."""
    names = select_features(seed) if features is None else features
    chosen = sorted((FEATURES[name] for name in names), key=list(FEATURES.values()).index)
    if clashes := [(one.name, other) for one in chosen for other in one.conflicts if other in names]:
        raise ValueError(f"these features cannot be combined: {clashes}")
    return run_features(World(seed, has_files=Files in chosen), (*chosen, Messages))


def select_features(seed):
    rng, names = random.Random(f"features {seed}"), []
    for name, feature in FEATURES.items():
        if rng.random() < SHARE and not set(feature.conflicts) & set(names):
            names.append(name)
    if target_tier(seed) is Tier.C and len(names) > MAX_FEATURES:
        return sorted(rng.sample(names, MAX_FEATURES), key=names.index)
    return names
