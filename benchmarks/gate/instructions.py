"""Count the instructions of the microbenchmark cases, independently of machine load.

A single process builds each case and runs it between two snapshots, so start-up happens once and is not counted.
`python -m benchmarks.gate.instructions [--pure] [CASE…]` prints the counts.
"""

import json
import os
import pathlib
import sys
import tempfile
from collections.abc import Iterable, Mapping

from benchmarks.gate import ROOT
from benchmarks.gate.cachegrind import REPEATABLE, Cachegrind, run_to_end, snapshot
from fleettrio import _accel
from fleettrio.bench.cases import Case, build_case, seen_ids

COUNTED: Mapping[str, int] = {
    "encode": 40,
    "decode": 40,
    "verify": 4,
    "seen-few": 2,
    "publish": 20,
    "read": 20,
    "envelope-out": 40,
    "envelope-in": 40,
    "seal": 8,
    "open": 8,
    "send": 8,
    "receive": 4,
}
"""Case → iterations when compiled. The pure implementation is about ten times slower and runs an eighth as many."""
_SNAPSHOTS = "snapshots.json"
_FEW_IDS = 20_000


def counted_case(name: str) -> Case:
    """Build a case of `COUNTED`. `seen-few` is the benchmark's `seen` at a size that suits Valgrind."""
    return seen_ids(_accel, _FEW_IDS) if name == "seen-few" else build_case(name)


def count_all(
    cases: Iterable[str] = COUNTED, env: Mapping[str, str] | None = None, *, is_pure: bool = False
) -> dict[str, float]:
    """Return the instructions per item for each case, run with `env` added. Raises `CountingFailed`."""
    with tempfile.TemporaryDirectory(prefix="ft-count-") as name:
        folder = pathlib.Path(name)
        counter = Cachegrind(folder)
        variables = {**os.environ, **REPEATABLE, **(env or {}), "FLEETTRIO_NO_EXTENSIONS": "1" if is_pure else ""}
        variables["PYTHONPATH"] = os.pathsep.join([str(ROOT), *filter(None, [variables.get("PYTHONPATH")])])
        program = [sys.executable, "-P", "-m", "benchmarks.gate.instructions", "--run"]
        if is_pure:
            program.append("--pure")
        run_to_end([*counter.command, *program, *cases], variables, folder)
        return {
            case: (counter.instructions(after) - counter.instructions(before)) / items
            for case, before, after, items in json.loads((folder / _SNAPSHOTS).read_bytes())
        }


def _run(name: str, *, is_pure: bool) -> tuple[str, int, int, int]:
    """Run a case between two snapshots. Building it warms it up, so one-off costs are not counted."""
    case, iterations = counted_case(name), max(1, COUNTED[name] // 8) if is_pure else COUNTED[name]
    before = snapshot()
    case.run(iterations)
    return name, before, snapshot(), iterations * case.items


def main(arguments: list[str]) -> None:
    names = [each for each in arguments if each in COUNTED] or list(COUNTED)
    is_pure = "--pure" in arguments
    if "--run" in arguments:
        pathlib.Path(_SNAPSHOTS).write_text(json.dumps([_run(name, is_pure=is_pure) for name in names]), "utf-8")
        return
    for case, instructions in count_all(names, is_pure=is_pure).items():
        sys.stdout.write(f"{case:<14}{instructions:12,.0f}\n")


if __name__ == "__main__":
    main(sys.argv[1:])
