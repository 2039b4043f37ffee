"""Measure the wall-clock and CPU time of a program from start to exit."""

import os
import statistics
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from typing import NamedTuple

__all__ = ("EMPTY", "Cost", "beside", "cost_of")

EMPTY = (sys.executable, "-c", "pass")
"""An empty Python program, the baseline for comparisons."""


class Cost(NamedTuple):
    """Wall-clock and CPU time in milliseconds."""

    wall: float
    cpu: float


def cost_of(argv: Sequence[str], env: Mapping[str, str], given: bytes = b"") -> Cost:
    """Time one run with `given` on standard input, discarding the output. Raises `AssertionError` if it fails."""
    started = time.perf_counter()
    with subprocess.Popen(argv, env=dict(env), stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as process:
        assert process.stdin is not None
        process.stdin.write(given)
        process.stdin.close()
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
    assert process.returncode == 0, argv
    return Cost((time.perf_counter() - started) * 1000, (usage.ru_utime + usage.ru_stime) * 1000)


def beside(
    argv: Sequence[str], env: Mapping[str, str], *, given: Sequence[bytes], than: Sequence[str] = EMPTY
) -> tuple[Cost, Cost]:
    """Return the median costs of the baseline `than` and of `argv`, with one run for each input in `given`.

    The two programs run alternately, so that changes in machine load affect both equally.
    """
    pairs = [(cost_of(than, env), cost_of(argv, env, stdin)) for stdin in given]
    baseline, measured = (Cost(*map(statistics.median, zip(*runs, strict=True))) for runs in zip(*pairs, strict=True))
    return baseline, measured
