"""Print the counts without checking them: `python -m fleettrio.bench.counts [--no-valgrind] [WORKLOAD…]`."""

from __future__ import annotations

import sys

from fleettrio.bench.context import Context
from fleettrio.bench.counts.workloads import WORKLOADS, count_messages

names = [each for each in sys.argv[1:] if each in WORKLOADS] or list(WORKLOADS)
with Context() as context:
    for under_valgrind in (False,) if "--no-valgrind" in sys.argv else (False, True):
        for name, counts in count_messages(context.folder, names, {}, under_valgrind=under_valgrind).items():
            print(f"{name:<11}", "  ".join(f"{what} {value:,.{3 * (value < 100)}f}" for what, value in counts.items()))
