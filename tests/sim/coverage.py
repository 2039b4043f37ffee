"""What the seeds of `make sim` must cover. The tests run too few seeds for that."""

from tests.sim import workers
from tests.sim.faults import KINDS
from tests.sim.files import run as files
from tests.sim.membership import run as membership
from tests.sim.regions.run import LINK_FAULTS
from tests.sim.steering import run as steering
from tests.sim.tasks import attempts, fresh, outages
from tests.sim.tasks import run as tasks
from tests.sim.tiers import Tier, target_tier

CASES = {
    "main": KINDS,
    "regions": LINK_FAULTS,
    "membership": membership.CASES,
    "pools": ("task-moved", "sent-offline"),
    "workers": workers.CASES,
    "files": files.CASES,
    "steering": steering.CASES,
    "tasks": tasks.CASES,
    "outages": outages.CASES,
    "attempts": (*attempts.CASES, *fresh.CASES),
}
MIN_SHARES = {"main": 0.05, "regions": 0.25}
"""The fraction of seeds in which each case must occur, among those whose faults no tier has reduced."""


def find_gaps(runs):
    """Describe each case that occurred too rarely to count as tested, given the runs of each scenario."""
    gaps = []
    for name, each in runs.items():
        counted = [run for run in each if name not in MIN_SHARES or target_tier(run.seed) is Tier.A]
        for case in CASES.get(name, ()):
            count = sum(bool(run.fault_counts.get(case)) for run in counted)
            if count < max(1, MIN_SHARES.get(name, 0) * len(counted)):
                gaps.append(f"too rare: {case} occurred in {count} of {len(counted)} {name} seeds")
    return gaps
