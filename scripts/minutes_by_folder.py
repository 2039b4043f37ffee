"""Print the cases and minutes of each folder of tests, from the last run of some make targets.

Usage: minutes_by_folder.py TARGET...

Tests run in parallel, so a run's elapsed time is divided among the folders in proportion to their tests' durations.
"""

import json
import re
import sys
from collections import Counter
from pathlib import Path

JOURNALS = Path(__file__).resolve().parent.parent / ".pytest_cache" / "d"


def main(targets: list[str]) -> None:
    cases = Counter()
    minutes = Counter()
    for target in targets:
        reports = [json.loads(line) for line in (JOURNALS / target / "reports.jsonl").read_text().splitlines()]
        elapsed_s = max(report["stop"] for report in reports) - min(report["start"] for report in reports)
        total_s = sum(report["duration"] for report in reports)
        for report in reports:
            folder = re.match(r"tests/(release/)?\w+", report["nodeid"])[0]
            cases[folder] += report["when"] == "call"
            minutes[folder] += report["duration"] / total_s * elapsed_s / 60
    print(" cases minutes")
    for folder in sorted(cases):
        print(f"{cases[folder]:6} {minutes[folder]:7.1f}  {folder}")
    print(f"{cases.total():6} {minutes.total():7.1f}  in all")


if __name__ == "__main__":
    main(sys.argv[1:])
