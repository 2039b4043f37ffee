"""`make gate`: fail if a message or a command takes more work than `benchmarks/gates.toml` allows.

The gate checks only counts, which do not depend on the machine's load. `--plant` injects a regression that it must
detect, and `--update` derives the bounds from the current code.
"""

import argparse
import concurrent.futures
import pathlib
import sys
from collections.abc import Iterable

from benchmarks.gate import ROOT
from benchmarks.gate.bounds import REGRESSION, Bound, Counts, GatesUnreadable, compare, read_gates, update
from benchmarks.gate.instructions import count_all
from benchmarks.gate.plants import PLANTS, Plant
from benchmarks.gate.reference import count_references
from benchmarks.gate.scenarios import SCENARIOS, count_scenarios
from benchmarks.gate.start_up import COMMANDS, count_commands
from benchmarks.gate.workloads import WORKLOADS, count_messages
from fleettrio import _accel
from fleettrio.bench.context import Context
from fleettrio.bench.patches import patched
from fleettrio.cli.common.output import note, print_error, print_table
from fleettrio.errors import STOPPED, FleetTrioError
from fleettrio.testing.stopping import stopped_by_signals

_EXIT_REGRESSION, _EXIT_ERROR = 3, 1


def _count_everything(context: Context) -> Counts:
    pool = concurrent.futures.ThreadPoolExecutor(1)
    try:
        context.progress.step("counting SQL statements, rows and bytes")
        messages = count_messages(context.folder, WORKLOADS, {}, under_valgrind=False)
        context.progress.step("counting the instructions of messages")
        jobs = (
            pool.submit(count_all),
            pool.submit(count_all, is_pure=True),
            pool.submit(count_references, context.folder),
        )
        for name, counts in count_messages(context.folder, WORKLOADS, {}, under_valgrind=True).items():
            messages[name] = counts | messages[name]
        context.progress.step("counting the instructions of commands")
        start_up = count_commands(context.folder, COMMANDS, {})
        context.progress.step("counting the work of runs and reports")
        growth = count_scenarios(context.folder, SCENARIOS)
        compiled, pure, reference = (job.result() for job in jobs)
    finally:
        pool.shutdown(cancel_futures=True)
    gain = {case: pure[case] / compiled[case] for case in compiled}
    tables = {"reference": reference, "micro": compiled, "compiled": gain, **messages}
    return tables | {"start-up": start_up, "growth": growth}


def _count_affected(folder: pathlib.Path, plant: Plant, code: str) -> dict[str, float]:
    if plant.table == "growth":
        return count_scenarios(folder, [plant.name.partition("-")[0]], code)
    env = patched(folder, code) if code else {}
    if plant.table == "micro":
        return count_all([plant.name], env)
    if plant.table == "start-up":
        return count_commands(folder, [plant.name], env)
    return count_messages(folder, [plant.table], env, under_valgrind=plant.name == "instructions")[plant.table]


def _count_planted(context: Context, plant: Plant) -> Counts:
    context.progress.step("counting without the regression")
    usual = _count_affected(context.folder, plant, "")
    context.progress.step("counting with the regression")
    planted = _count_affected(context.folder, plant, plant.code(context.folder, usual))
    reference = count_references(context.folder)
    context.progress.end()
    print(f"planted in {plant.table}: {plant.name} {planted[plant.name] / usual[plant.name] - 1:+.0%}\n")
    return {"reference": reference, plant.table: planted}


def main(arguments: list[str]) -> int:
    """Run the gate and return its exit code.

    The codes are 0 (passed), 1 (measurement failed), 2 (invalid options or bounds), 3 (bound violated) and 130
    (interrupted).
    """
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.gate.check", description="Check for performance regressions."
    )
    modes = parser.add_mutually_exclusive_group()
    modes.add_argument("--plant", choices=PLANTS, help="inject a regression and run only the check that must detect it")
    modes.add_argument("--update", action="store_true", help="derive all bounds from the current counts")
    options = parser.parse_args(arguments)
    file = ROOT / "benchmarks" / "gates.toml"
    try:
        gates = read_gates(file)
        if _accel.IMPLEMENTATION != "compiled":
            reason = _accel.PROBLEM or "FLEETTRIO_NO_EXTENSIONS is set"
            raise FleetTrioError(f"the compiled extension is unavailable: {reason}", hint="build it: make dev")
        with stopped_by_signals(), Context() as context:
            context.progress.begin("gate")
            counts = _count_planted(context, PLANTS[options.plant]) if options.plant else _count_everything(context)
            context.progress.end()
        if options.update:
            update(file, counts)
            note(f"updated {file}; check its diff for bounds that became looser")
            gates = read_gates(file)
        return report(compare(gates, counts))
    except KeyboardInterrupt:
        note("interrupted; all benchmark processes have been stopped")
        return STOPPED
    except FleetTrioError as error:
        print_error(str(error), error.hint)
        return error.exit_code if isinstance(error, GatesUnreadable) else _EXIT_ERROR


def report(compared: Iterable[Bound]) -> int:
    """Print the counts with their bounds, and return the exit code."""
    bounds = list(compared)
    print_table(("check", "measured", "bound", ""), [_row(bound) for bound in bounds])
    if any(bound.limit is None for bound in bounds):
        note("instruction counts are enforced only for the Python version and processor in benchmarks/gates.toml")
    if loose := [bound.name for bound in bounds if bound.is_loose]:
        note(f"a {REGRESSION:.0%} regression would pass in {', '.join(loose)}; tighten the bounds: make gate UPDATE=1")
    failed = [bound for bound in bounds if not bound.is_met]
    for name, measured, limit, _ in map(_row, failed):
        print_error(f"{name} is {measured}, and must be {limit}")
    print(f"\ngate {'failed' if failed else 'passed'}")
    return _EXIT_REGRESSION if failed else 0


def _row(bound: Bound) -> tuple[str, str, str, str]:
    limit = "-" if bound.limit is None else f"{'≥' if bound.is_minimum else '≤'} {_number(bound.limit)}"
    return bound.name, _number(bound.measured), limit, "loose" if bound.is_loose else "" if bound.is_met else "FAIL"


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 1000 else f"{value:.4g}"


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
