"""Print the counts of messages without checking them: `python -m benchmarks.gate.show [WORKLOAD…]`."""

import argparse
import sys

from benchmarks.gate.workloads import WORKLOADS, count_messages
from fleettrio.bench.context import Context
from fleettrio.cli.common.output import print_error
from fleettrio.errors import STOPPED, FleetTrioError


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.gate.show", description="Count the work per message.")
    parser.add_argument("workloads", nargs="*", help=f"any of {', '.join(WORKLOADS)}; all by default")
    parser.add_argument("--no-valgrind", action="store_true", help="leave out instructions and fsyncs, which are slow")
    options = parser.parse_args()
    names = options.workloads or list(WORKLOADS)
    if unknown := set(names) - set(WORKLOADS):
        parser.error(f"unknown workload {min(unknown)!r}; choose from {', '.join(WORKLOADS)}")
    try:
        with Context() as context:
            for under_valgrind in (False,) if options.no_valgrind else (False, True):
                for name, counts in count_messages(context.folder, names, {}, under_valgrind=under_valgrind).items():
                    cells = (f"{what} {value:,.{3 if value < 100 else 0}f}" for what, value in counts.items())
                    print(f"{name:<11}", "  ".join(cells))
    except KeyboardInterrupt:
        return STOPPED
    except FleetTrioError as error:
        print_error(str(error), error.hint)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
