"""Run many seeds of each preset and of mixed features in parallel (`make sim`), or repeat one of them."""

import argparse
import datetime as dt
import functools
import gc
import itertools
import math
import multiprocessing
import sys
import time
import traceback

from tests.sim.bursts import run_bursts
from tests.sim.coverage import find_gaps
from tests.sim.erasing import run_erasures
from tests.sim.files.run import run_files
from tests.sim.given_up import run_given_up
from tests.sim.membership.run import run_membership
from tests.sim.missing_key import run_missing_key
from tests.sim.mix import simulate
from tests.sim.peer_records import run_peer_records
from tests.sim.pools import run_pool_seed
from tests.sim.regions.run import run_regions
from tests.sim.report import describe_exemptions, describe_meetings, describe_tiers
from tests.sim.run import Run, run_seed
from tests.sim.ssh_links import run_ssh_links
from tests.sim.steering.run import run_shared_turns, run_steering
from tests.sim.tasks.run import run_attempts, run_outages, run_tasks
from tests.sim.tiers import Tier
from tests.sim.workers import run_worker_seed

PROGRESS_EVERY = 100
SEEDS_PER_DAY = 1_000_000
GC_THRESHOLD = 50_000
"""A run allocates many short-lived objects, so frequent collections are wasted."""
SCENARIOS = {
    "main": (run_seed, 1),
    "mixed": (simulate, 15),
    "regions": (run_regions, 20),
    "membership": (run_membership, 20),
    "pools": (run_pool_seed, 20),
    "workers": (run_worker_seed, 20),
    "ssh-links": (run_ssh_links, 20),
    "files": (run_files, 20),
    "steering": (run_steering, 20),
    "shared-turns": (run_shared_turns, 20),
    "tasks": (run_tasks, 20),
    "outages": (run_outages, 20),
    "attempts": (run_attempts, 20),
    "bursts": (run_bursts, 20),
    "erasing": (run_erasures, 20),
    "missing-key": (run_missing_key, 20),
    "given-up": (run_given_up, 20),
    "peer-records": (run_peer_records, 20),
}
"""Each scenario, and the number of main seeds for each of its own."""


def main(arguments):
    parser = argparse.ArgumentParser(prog="python -m tests.sim", description=__doc__)
    size = parser.add_mutually_exclusive_group()
    size.add_argument("seeds", type=int, nargs="?", default=1, help="how many seeds of the main or only scenario")
    size.add_argument("--minutes", type=float, help="start further seeds for this long")
    parser.add_argument("--only", choices=SCENARIOS, help="run just this scenario")
    parser.add_argument(
        "--seed",
        type=int,
        default=first_seed(dt.datetime.now(dt.UTC)),
        help="the first seed; the default differs each day",
    )
    parser.add_argument("--processes", type=int, help="the default is one per core")
    options = parser.parse_args(arguments)
    print(f"first seed: {options.seed}", flush=True)
    started = time.monotonic()
    deadline = started + 60 * options.minutes if options.minutes else math.inf
    jobs = itertools.takewhile(lambda _: time.monotonic() < deadline, _jobs(options))
    runs = {name: [] for name in SCENARIOS}
    with multiprocessing.get_context("fork").Pool(options.processes, gc.set_threshold, (GC_THRESHOLD,)) as pool:
        results = filter(None, pool.imap_unordered(functools.partial(_run, deadline), jobs))
        for done, (name, run) in enumerate(results, 1):
            runs[name].append(run)
            if run.violations:
                print(
                    f"{name} seed {run.seed} failed in tier {run.tier.name}:", *run.violations, sep="\n  ", flush=True
                )
            if done % PROGRESS_EVERY == 0:
                print(f"{done} runs, {time.monotonic() - started:.0f} s", flush=True)
    return _report(runs, must_cover=not (options.only or options.minutes))


def first_seed(day):
    """Return the start of a range of seeds that no other day shares."""
    return int(f"{day:%y%m%d}") * SEEDS_PER_DAY


def _jobs(options):
    """Interleave the scenarios, so that each starts at once."""
    for number in itertools.count() if options.minutes else range(options.seeds):
        if options.only:
            yield options.only, options.seed + number
        else:
            due = ((name, every) for name, (_, every) in SCENARIOS.items() if number % every == 0)
            yield from ((name, options.seed + number // every) for name, every in due)


def _run(deadline, job):
    """Run a seed, unless the time is up. An exception fails a check of tier A, whatever the seed's faults."""
    name, seed = job
    if time.monotonic() >= deadline:
        return None
    try:
        return name, SCENARIOS[name][0](seed)
    except Exception:  # noqa: BLE001 - a failure of this seed, which must not end the others
        return name, Run(seed, [traceback.format_exc()], {}, 0, "", tier=Tier.A)


def _report(runs, *, must_cover):
    all_runs = [run for each in runs.values() for run in each]
    gaps = find_gaps(runs) if must_cover else []
    meetings = describe_meetings(runs["mixed"]) if runs["mixed"] else []
    print(*describe_exemptions(all_runs), *meetings, *gaps, *describe_tiers(runs), sep="\n")
    return 1 if gaps or any(run.violations for run in all_runs) else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
