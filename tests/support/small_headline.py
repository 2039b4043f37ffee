"""Run the default benchmark with few messages."""

import sys

_PROGRAM = """\
from unittest import mock
sizes = {"_LOCAL_MESSAGES": 128, "_TASKS": 20, "_ROUND_S": 0, "_WINDOW": 32, "_GROUP": 16}
mock.patch.multiple("fleettrio.bench.benchmarks.headline", **sizes).start()
mock.patch("fleettrio.bench.benchmarks.latency.CALLS", 10).start()
from fleettrio.__main__ import main
main()
"""


def small_headline(*options, prelude=""):
    """Return the command for one round, which runs the Python code `prelude` first."""
    return [sys.executable, "-c", f"{prelude}\n{_PROGRAM}", "bench", "--rounds", "1", *map(str, options)]
