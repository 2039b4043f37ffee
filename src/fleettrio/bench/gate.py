"""`make gate`: fail if the hot path or a hop costs more than `benchmarks/gates.toml` allows.

Rules:

1. Check only measurements that tolerate a busy machine: instruction counts, and CPU time relative to a peer in the same
   run.
2. When the code improves, tighten its bound manually, with the margin stated in the file. Never loosen a bound.
3. The gate must be able to fail: `--plant fast` and `--plant hop` inject known regressions that it has to detect.
"""

from __future__ import annotations

import argparse
import math
import os
import pathlib
import sys
from collections.abc import Callable, Iterator, Mapping

import msgspec

from fleettrio import _accel
from fleettrio.bench.context import Context, checkout
from fleettrio.bench.hop import run_rounds
from fleettrio.bench.hop_result import HopResult
from fleettrio.bench.host_pair import HostPair
from fleettrio.bench.instructions import count_all
from fleettrio.bench.patches import UNBATCHED, patched
from fleettrio.bench.peers import PEERS
from fleettrio.bench.report import format_value
from fleettrio.bench.samples import ratios
from fleettrio.bench.traffic import SendPattern
from fleettrio.cli.common.output import note, print_error, print_table
from fleettrio.errors import STOPPED, FleetTrioError
from fleettrio.testing.stopping import stopped_by_signals

__all__ = ("Bound", "Gates", "GatesUnreadable", "main", "read_gates", "violations")

ENCODED_TWICE = """\
from fleettrio import _accel
once = _accel.encode_header
if _accel.IMPLEMENTATION == "compiled":
    _accel.encode_header = lambda fields: once(fields) and once(fields)
"""
"""The regression for `--plant fast`: the compiled implementation encodes every header twice."""
_PLANTED = ("encode",)
"""The cases that `ENCODED_TWICE` affects. Only these are counted with `--plant fast`."""
ROUNDS = 3
_PEER = "aio-pika"
_PATTERN = SendPattern(1, 4, 64)
_SIDES: Mapping[str, Callable[[HopResult], float]] = {
    "sending": lambda hop: hop.sending_us,
    "receiving": lambda hop: hop.receiving_us,
}
_EXIT_REGRESSION, _EXIT_ERROR = 3, 1


class GatesUnreadable(FleetTrioError):
    """`benchmarks/gates.toml` is missing or invalid."""

    exit_code = 2


class Gates(msgspec.Struct, forbid_unknown_fields=True):
    """The contents of `benchmarks/gates.toml`."""

    python: str
    """The Python version that the counts apply to. On other versions they are shown but not enforced."""
    instructions: dict[str, float]
    """Case → maximum instructions per item for the compiled implementation."""
    compiled: dict[str, float]
    """Case → minimum ratio of pure-Python instructions to compiled instructions."""
    hop: dict[str, float]
    """`sending` or `receiving` → minimum ratio of the peer's CPU time per message to fleettrio's."""


class Bound(msgspec.Struct, frozen=True):
    """A measured value and the limit that it must meet."""

    name: str
    measured: float
    bound: float
    is_upper_bound: bool = False

    @property
    def is_met(self) -> bool:
        return self.measured <= self.bound if self.is_upper_bound else self.measured >= self.bound


def read_gates(file: pathlib.Path) -> Gates:
    """Load the bounds. Raises `GatesUnreadable` with the file name and the cause."""
    try:
        return msgspec.toml.decode(file.read_bytes(), type=Gates)
    except OSError as error:
        raise GatesUnreadable(f"{file}: {error.strerror}", hint="run the gate from a source checkout") from None
    except msgspec.DecodeError as error:
        raise GatesUnreadable(f"{file}: {error}") from None


def violations(bounds: list[Bound]) -> list[str]:
    """Return an error message for each violated bound."""
    messages = []
    for bound in bounds:
        if not bound.is_met:
            allowed = f"must be at {'most' if bound.is_upper_bound else 'least'} {format_value(bound.bound)}"
            messages.append(f"{bound.name}: {format_value(bound.measured)}, {allowed}")
    return messages


def instruction_bounds(gates: Gates, context: Context, *, is_planted: bool) -> Iterator[Bound]:
    """Count instructions for each configured case. Raises FleetTrioError if counting is not possible."""
    if _accel.IMPLEMENTATION != "compiled":
        reason = _accel.PROBLEM or "FLEETTRIO_NO_EXTENSIONS is set"
        raise FleetTrioError(f"the compiled extension is unavailable: {reason}", hint="build it: make dev")
    if is_planted:  # The subprocess under valgrind inherits the patch.
        os.environ.update(patched(context.folder, ENCODED_TWICE))
    cases = _PLANTED if is_planted else tuple(gates.instructions)
    context.progress.step("counting instructions (compiled)")
    compiled = count_all(cases)
    is_enforced = gates.python == ".".join(map(str, sys.version_info[:2]))
    for case in cases:
        maximum = gates.instructions[case] if is_enforced else math.inf
        yield Bound(f"{case}, instructions", compiled[case], maximum, is_upper_bound=True)
    context.progress.step("counting instructions (pure Python)")
    pure = count_all(cases, is_pure=True)
    for case in cases:
        yield Bound(f"{case}, pure ÷ compiled", pure[case] / compiled[case], gates.compiled[case])


def hop_bounds(gates: Gates, context: Context, *, is_planted: bool) -> Iterator[Bound]:
    """Compare the peer's CPU time per message with the daemons'. Raises FleetTrioError if either run fails."""
    pair = HostPair(context, patch=UNBATCHED if is_planted else "", pattern=_PATTERN)
    rounds = run_rounds(context, {"ours": pair}, [PEERS[_PEER]])
    if failure := rounds.failure_of("ours", _PEER):
        raise FleetTrioError(f"the hop measurement failed: {failure}")
    for side, minimum in gates.hop.items():
        theirs, ours = (rounds.samples(case, _SIDES[side]) for case in (_PEER, "ours"))
        yield Bound(f"{side}, CPU of {_PEER} ÷ fleettrio", ratios(theirs, ours).median, minimum)


_CHECKS = {"fast": instruction_bounds, "hop": hop_bounds}


def main(arguments: list[str]) -> int:
    """Run the gate and return its exit code.

    The codes are 0 (passed), 1 (measurement failed), 2 (invalid options or bounds), 3 (bound violated) and 130
    (interrupted).
    """
    parser = argparse.ArgumentParser(
        prog="python -m fleettrio.bench.gate", description="Check for performance regressions."
    )
    parser.add_argument(
        "--plant", choices=_CHECKS, help="inject a known regression and run only the check that must detect it"
    )
    plant: str | None = parser.parse_args(arguments).plant
    bounds = list[Bound]()
    try:
        gates = read_gates((checkout() or pathlib.Path()) / "benchmarks" / "gates.toml")
        with stopped_by_signals(), Context(rounds=ROUNDS) as context:
            for name in [plant] if plant else _CHECKS:
                context.progress.begin(f"gate {name}")
                bounds += _CHECKS[name](gates, context, is_planted=bool(plant))
            context.progress.end()
    except KeyboardInterrupt:
        note("interrupted; all benchmark processes have been stopped")
        return STOPPED
    except FleetTrioError as error:
        print_error(str(error), error.hint)
        return error.exit_code if isinstance(error, GatesUnreadable) else _EXIT_ERROR
    return _report(bounds)


def _report(bounds: list[Bound]) -> int:
    rows = []
    for bound in bounds:
        allowed = (
            f"{'≤' if bound.is_upper_bound else '≥'} {format_value(bound.bound)}" if math.isfinite(bound.bound) else "-"
        )
        rows.append((bound.name, format_value(bound.measured), allowed, "" if bound.is_met else "FAIL"))
    print_table(("check", "measured", "bound", ""), rows)
    messages = violations(bounds)
    for message in messages:
        print_error(message)
    print(f"\ngate {'failed' if messages else 'passed'}")
    return _EXIT_REGRESSION if messages else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
