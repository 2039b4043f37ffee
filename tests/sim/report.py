"""Describe what a set of runs left unchecked."""

import itertools
from collections import Counter

from tests.sim.mix import FEATURES


def describe_exemptions(runs):
    counts, total = sum((Counter(run.exemptions) for run in runs), Counter()), sum(run.messages for run in runs)
    lines = [f"  {name:50} {count:8} {count / total:6.1%}" for name, count in sorted(counts.items())]
    return [f"of {total} messages, each exemption removed from its check:", *lines]


def count_meetings(runs):
    """Return the number of runs in which each pair of features met."""
    return {
        pair: sum(any(names.issuperset(pair) for names in run.meetings) for run in runs)
        for pair in itertools.combinations(FEATURES, 2)
    }


def can_meet(one, other):
    return one not in FEATURES[other].conflicts and other not in FEATURES[one].conflicts


def describe_meetings(runs):
    counts = count_meetings(runs)
    lines = [
        f"  {' and '.join(pair)}{'' if can_meet(*pair) else ' (their models cannot be combined)'}"
        for pair, count in counts.items()
        if not count
    ]
    return [f"{len(lines)} of {len(counts)} pairs of features never met in {len(runs)} mixed seeds:", *lines]
