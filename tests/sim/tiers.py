"""The faults that are planned for a run select its checks, before its first host starts.

CONTRIBUTING.md lists the checks of each tier. A check applies to every run unless it asks for a tier.
"""

import enum

MAX_FEATURES = 3
"""The most features in tier C, besides plain messages."""
MAX_FAULTS = 2
"""The most faults that are injected in tier C."""

CRASHES = ("crash", "crash-at-a-commit", "crash-in-a-turn", "relay-crash", "restart", "freeze", "switch-off")
BROKER_LINK_FAULTS = ("link-loss", "partition", "ssh-cut", "delay", "slow-data-lane", "reorder")
RELAY_LINK_FAULTS = ("cut", "silent", "packet-loss", "slow-data", "small-broker")
TRANSFER_FAULTS = ("lost-transfer", "late-transfer")
DUPLICATES = ("duplicate", "repeated-transfer", "stale-heartbeat")
HOOK_FAULTS = ("lost-hook", "late-hook", "lost-report", "late-transcript")
DISK_FAULTS = ("full-disk", "full-disk-in-a-turn", "store-failure", "slow-disk")
FULL_QUEUES = ("full-queue", "full-queue-at-reconnect")
TOLERATED = frozenset().union(
    CRASHES, BROKER_LINK_FAULTS, RELAY_LINK_FAULTS, TRANSFER_FAULTS, DUPLICATES, HOOK_FAULTS, DISK_FAULTS, FULL_QUEUES
)
"""The faults of which tier B allows any number."""
SCRIPTED_LIMITS = frozenset({"cloned-state", "large-skew"})
"""A single one of these can make an outcome false. `test_limits.py` shows how, and a seed with one is in tier A."""


class Tier(enum.IntEnum):
    """Each tier has the checks of the earlier ones too."""

    A = 1
    B = 2
    C = 3


def tier_of(kinds, max_faults, feature_count):
    """Return the tier of a run that may inject up to `max_faults` faults of these kinds."""
    has_few_faults = not kinds or max_faults <= MAX_FAULTS
    if has_few_faults and feature_count <= MAX_FEATURES and SCRIPTED_LIMITS.isdisjoint(kinds):
        return Tier.C
    return Tier.B if TOLERATED.issuperset(kinds) else Tier.A


def target_tier(seed):
    """Return the tier for which a seed draws its faults and features. Any three consecutive seeds have all three."""
    return (Tier.C, Tier.B, Tier.A)[seed % 3]
