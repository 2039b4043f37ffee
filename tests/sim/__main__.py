"""Run many seeds in parallel (`make sim SEEDS=…`), starting with `seeds.txt`, and add new failures to that file."""

from __future__ import annotations

import multiprocessing
import sys
import time
from collections.abc import Callable

from tests.sim.files.run import run_files
from tests.sim.membership.run import run_membership
from tests.sim.missing_key import run_missing_key
from tests.sim.peer_records import run_peer_records
from tests.sim.pools import run_pool_seed
from tests.sim.regions.run import run_regions
from tests.sim.run import Run, run_seed
from tests.sim.seeds import Tally, add_regression_seeds, regression_seeds
from tests.sim.steering.run import run_steering

PROGRESS_EVERY = 100
SEEDS_PER_SCENARIO_SEED = 20
SCENARIOS = {
    "five regions": run_regions,
    "membership": run_membership,
    "pools and queued sends": run_pool_seed,
    "attachments": run_files,
    "missing key": run_missing_key,
    "steering": run_steering,
    "heartbeats that were not stored": run_peer_records,
}


def main(seeds: int) -> int:
    started = time.monotonic()
    tally, chosen = Tally(), [*regression_seeds(), *range(seeds)]
    with multiprocessing.Pool() as pool:
        for run in pool.imap_unordered(run_seed, chosen, chunksize=8):
            tally.add(run)
            if run.violations:
                print(f"\nseed {run.seed}: {run.violations[0]}")
            if tally.runs % PROGRESS_EVERY == 0 or tally.runs == len(chosen):
                elapsed = time.monotonic() - started
                print(f"\r{tally.runs} of {len(chosen)} seeds, {len(tally.failed)} failed, {elapsed:.0f} s", end="")
    print()
    print("\n".join(tally.report()))
    add_regression_seeds(tally.failed)
    failed = [_run_scenario(name, run, seeds // SEEDS_PER_SCENARIO_SEED) for name, run in SCENARIOS.items()]
    return 1 if tally.failed or tally.rare or any(failed) else 0


def _run_scenario(name: str, simulate: Callable[[int], Run], seeds: int) -> bool:
    """Run a simulation of its own, and return whether any seed failed."""
    with multiprocessing.Pool() as pool:
        failed = [run for run in pool.imap(simulate, range(seeds)) if run.violations]
    print(f"{name}: {seeds} seeds, {len(failed)} failed")
    for run in failed:
        print(f"seed {run.seed}: {run.violations[0]}")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1])))
