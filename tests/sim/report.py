"""Describe the failures of a set of runs, and what the runs left unchecked."""

import itertools
import sys
from collections import Counter

from tests.sim.mix import FEATURES
from tests.sim.tiers import Tier


def describe_tiers(runs):
    """Tabulate failures and runs by scenario and tier, and give the command that repeats each failure."""
    rows = {name: each for name, each in runs.items() if each}
    rows["all"] = [run for each in runs.values() for run in each]
    failures = sorted((run.tier, name, run.seed) for name, each in runs.items() for run in each if run.violations)
    return [
        _row("failed/runs", (f"tier {tier.name}" for tier in Tier)),
        *(_row(name, (_failed_of(each, tier) for tier in Tier)) for name, each in rows.items()),
        *(
            f"tier {tier.name}: {sys.executable} -m tests.sim --only {name} --seed {seed}"
            for tier, name, seed in failures
        ),
    ]


def _row(name, cells):
    return f"{name:14}" + "".join(f"{cell:>12}" for cell in cells)


def _failed_of(runs, tier):
    results = [bool(run.violations) for run in runs if run.tier is tier]
    return f"{sum(results)}/{len(results)}"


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
