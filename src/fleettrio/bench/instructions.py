"""Count the instructions of the microbenchmark cases with callgrind, independently of machine load.

A single process builds each case and runs it between two `getppid` calls, at which callgrind starts a new count.
Process start-up, which is about fifty times slower under callgrind, therefore happens once and is not counted. `python
-m fleettrio.bench.instructions [--pure] [CASE…]` prints the counts.
"""

from __future__ import annotations

import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Mapping

from fleettrio.bench.cases import build_case
from fleettrio.errors import FleetTrioError

__all__ = ("COUNTED", "CountingFailed", "count_all")

COUNTED: Mapping[str, int] = {
    "encode": 40,
    "decode": 40,
    "verify": 4,
    "seen-few": 2,
    "publish": 20,
    "read": 20,
    "envelope-out": 40,
    "envelope-in": 40,
    "send": 8,
    "receive": 4,
}
"""Case → iterations when compiled. The pure implementation is about ten times slower and runs an eighth as many."""
_TIMEOUT_S = 600.0
_MARK = "getppid"


class CountingFailed(FleetTrioError):
    """Valgrind is missing, or the process under it failed."""


def count_all(cases: Iterable[str] = COUNTED, *, is_pure: bool = False) -> dict[str, float]:
    """Return the instructions per item for each case. Raises `CountingFailed`."""
    if shutil.which("valgrind") is None:
        raise CountingFailed("valgrind is not on PATH", hint="install it: apt-get install valgrind")
    names = list(cases)
    with tempfile.TemporaryDirectory(prefix="ft-count-") as folder:
        out = pathlib.Path(folder) / "count"
        _run_counted(names, out, is_pure=is_pure)
        # The first dump covers start-up. After it, dumps alternate between a case and the set-up of the next.
        counts = [_total(out.with_name(f"count.{2 * index}")) for index in range(1, len(names) + 1)]
    return {
        name: count / _iterations(name, is_pure=is_pure) / build_case(name).items
        for name, count in zip(names, counts, strict=True)
    }


def _run_counted(names: list[str], out: pathlib.Path, *, is_pure: bool) -> None:
    command = ["valgrind", "--tool=callgrind", f"--dump-before={_MARK}", f"--callgrind-out-file={out}"]
    command += [sys.executable, "-m", "fleettrio.bench.instructions", "--run", *(["--pure"] if is_pure else []), *names]
    # Fix the hash seed so that hash collisions are the same in every run.
    environment = {**os.environ, "PYTHONHASHSEED": "0", "FLEETTRIO_NO_EXTENSIONS": "1" if is_pure else ""}
    try:
        done = subprocess.run(command, check=False, env=environment, capture_output=True, text=True, timeout=_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        raise CountingFailed(f"the cases did not finish within {_TIMEOUT_S:g} s under valgrind") from None
    if done.returncode != 0:
        last_error = done.stderr.strip().splitlines()[-1:]
        raise CountingFailed(f"the process under valgrind exited with {done.returncode}: {' '.join(last_error)}")


def _total(dump: pathlib.Path) -> int:
    found = re.search(r"^totals: (\d+)", dump.read_text(), re.MULTILINE) if dump.exists() else None
    if found is None:
        raise CountingFailed(f"valgrind produced no count between {_MARK} calls: {dump.name} is missing or empty")
    return int(found[1])


def _iterations(name: str, *, is_pure: bool) -> int:
    return max(1, COUNTED[name] // 8) if is_pure else COUNTED[name]


def _run(names: list[str], *, is_pure: bool) -> None:
    """Run the cases under callgrind. Building a case warms it up, so one-off costs are not counted."""
    for name in names:
        case = build_case(name)
        os.getppid()
        case.run(_iterations(name, is_pure=is_pure))
        os.getppid()


def main(arguments: list[str]) -> None:
    names = [each for each in arguments if each in COUNTED] or list(COUNTED)
    is_pure = "--pure" in arguments
    if "--run" in arguments:
        _run(names, is_pure=is_pure)
        return
    for case, instructions in count_all(names, is_pure=is_pure).items():
        sys.stdout.write(f"{case:<14}{instructions:12,.0f}\n")


if __name__ == "__main__":
    main(sys.argv[1:])
