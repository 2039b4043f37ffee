"""Print the seconds that each folder of tests took in the last run of some make targets, and check their budgets.

Usage: python -m tests.budgets [--record] TARGET...

Tests run in parallel, so a run's elapsed time is divided among its modules in proportion to their durations.
Machines differ in speed, so seconds are converted to those of the machine that recorded `seconds.json`. The factor is
the median over a folder's recorded modules, which a new module or a few slower ones do not change.
"""

import argparse
import json
import statistics
import sys
from collections import Counter, defaultdict
from pathlib import Path

TESTS = Path(__file__).resolve().parent
JOURNALS = TESTS.parent / ".pytest_cache" / "d"
RECORDED = TESTS / "seconds.json"
MIN_RECORDED_S = 0.4
"""The time of a quicker module is mostly noise."""
BUDGETS = {
    "api": 135,
    "bench": 25,
    "compat": 180,
    "demo": 25,
    "e2e": 510,
    "faults": 165,
    "integration": 370,
    "sim": 95,
    "unit": 225,
}
"""The most seconds that CI may spend on each folder. Each leaves about a third for the variation between runs."""


def seconds_by_module(reports):
    elapsed_s = max(report["stop"] for report in reports) - min(report["start"] for report in reports)
    total_s = sum(report["duration"] for report in reports)
    seconds = Counter()
    for report in reports:
        module = report["nodeid"].partition("::")[0]
        seconds[module] += report["duration"] / total_s * elapsed_s
    return seconds


def by_folder(modules):
    folders = defaultdict(dict)
    for module, seconds in modules.items():
        folders[module.split("/")[1]][module] = seconds
    return folders


def conversion(measured, recorded):
    """Return the factor that turns measured seconds into the recording machine's, or None if nothing compares."""
    ratios = [recorded[module] / seconds for module, seconds in measured.items() if module in recorded]
    return statistics.median(ratios) if ratios else None


def converted_by_folder(measured, recorded):
    """Return the converted seconds of each folder. Both arguments have the seconds of each module, by target."""
    converted = Counter()
    for target, modules in measured.items():
        known = recorded.get(target, {})
        of_target = conversion(modules, known)
        if of_target is None:
            sys.exit(f"{RECORDED.name} has no module of `make {target}`; run this again with --record")
        for folder, own in by_folder(modules).items():
            converted[folder] += sum(own.values()) * (conversion(own, known) or of_target)
    return converted


def problems(converted, budgets):
    for folder, seconds in sorted(converted.items()):
        if folder not in budgets:
            yield f"tests/{folder} has no budget"
        elif seconds > budgets[folder]:
            yield f"tests/{folder} takes {seconds:.0f} s, and its budget is {budgets[folder]} s"


def read_journal(target):
    return [json.loads(line) for line in (JOURNALS / target / "reports.jsonl").read_text().splitlines()]


def record(measured):
    recorded = {}
    for target, modules in measured.items():
        recorded[target] = {name: round(seconds, 2) for name, seconds in modules.items() if seconds >= MIN_RECORDED_S}
    RECORDED.write_text(json.dumps(recorded, indent=1, sort_keys=True) + "\n")


def print_table(measured, converted):
    here = Counter()
    for modules in measured.values():
        here.update({folder: sum(own.values()) for folder, own in by_folder(modules).items()})
    print("seconds converted budget")
    for folder in sorted(here):
        print(f"{here[folder]:7.0f} {converted[folder]:9.0f} {BUDGETS.get(folder, 0):6}  tests/{folder}")
    print(f"{here.total():7.0f} {converted.total():9.0f} {sum(BUDGETS.values()):6}  in all")


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.budgets", description="Check the seconds of each folder.")
    parser.add_argument("--record", action="store_true", help=f"first rewrite {RECORDED.name} from this run")
    parser.add_argument("targets", nargs="+", metavar="TARGET")
    options = parser.parse_args()
    measured = {target: seconds_by_module(read_journal(target)) for target in options.targets}
    if options.record:
        record(measured)
    converted = converted_by_folder(measured, json.loads(RECORDED.read_text()))
    print_table(measured, converted)
    if found := list(problems(converted, BUDGETS)):
        sys.exit("\n".join(found))


if __name__ == "__main__":
    main()
