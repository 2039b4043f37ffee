"""The bounds in `benchmarks/gates.toml`: read them, compare counts with them, and derive them from counts."""

import pathlib
import platform
import sys
from collections.abc import Iterator, Mapping

import msgspec
import tomlkit

from fleettrio.errors import FleetTrioError

_FACTOR, _TABLE_FACTORS = 1.10, {"reference": 1.0, "micro": 1.08, "compiled": 0.85}
"""A bound divided by its count. The margins cover differences between builds; runs differ by about 1 %."""
REGRESSION = 0.30
"""The smallest regression that the gate promises to catch."""

Counts = dict[str, dict[str, float]]
"""Table → name → count, as in the file. Instruction counts need the table `reference` as well."""
_UPDATE_HINT = "derive the bounds again: make gate UPDATE=1"


class GatesUnreadable(FleetTrioError):
    """`benchmarks/gates.toml` is missing, invalid or incomplete."""

    exit_code = 2


class Gates(msgspec.Struct, forbid_unknown_fields=True):
    """The contents of `benchmarks/gates.toml`."""

    python: str
    machine: str
    """The Python version and processor architecture on which the instruction counts are enforced."""
    reference: dict[str, float]
    """The instructions of the reference workloads on the build that derived the bounds."""
    bounds: Counts


class Bound(msgspec.Struct, frozen=True):
    """A count and its limit, which is None if it does not apply to this Python or processor."""

    name: str
    measured: float
    limit: float | None
    is_minimum: bool = False

    def allows(self, growth: float) -> bool:
        """Return whether the bound would be met if the cost grew by the fraction `growth`."""
        if self.limit is None:
            return True
        if self.is_minimum:
            return self.measured / (1 + growth) >= self.limit
        return self.measured * (1 + growth) <= self.limit

    @property
    def is_met(self) -> bool:
        return self.allows(0)

    @property
    def is_loose(self) -> bool:
        return bool(self.limit) and self.allows(REGRESSION)


def read_gates(file: pathlib.Path) -> Gates:
    """Load the bounds. Raises `GatesUnreadable` with the file name and the cause."""
    try:
        return msgspec.toml.decode(file.read_bytes(), type=Gates)
    except OSError as error:
        raise GatesUnreadable(f"{file}: {error.strerror}", hint="run the gate from a source checkout") from None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise GatesUnreadable(f"{file}: {error}") from None


def _platform() -> tuple[str, str]:
    return "{}.{}".format(*sys.version_info), platform.machine()


def _reference_of(table: str, name: str) -> str | None:
    """Return the reference that scales a count: "" for the microbenchmarks, None for other counts."""
    if table == "start-up":
        return "imports"
    if table in ("micro", "compiled"):
        return ""
    return "work" if name == "instructions" else None


def compare(gates: Gates, counts: Counts) -> Iterator[Bound]:
    """Pair each count with its limit, scaled to this build. Raises `GatesUnreadable` if a bound is missing."""
    for table, found in counts.items():
        if table == "reference":
            continue
        for name, measured in found.items():
            limit: float | None = _look_up(gates.bounds.get(table, {}), table, name)
            reference = _reference_of(table, name)
            if reference is not None and (gates.python, gates.machine) != _platform():
                limit = None
            elif reference and limit:
                limit *= counts["reference"][reference] / _look_up(gates.reference, "reference", reference)
            yield Bound(f"{table}: {name}", measured, limit, is_minimum=table == "compiled")


def _look_up(values: Mapping[str, float], table: str, name: str) -> float:
    if name not in values:
        raise GatesUnreadable(f"benchmarks/gates.toml has no value for {table}: {name}", hint=_UPDATE_HINT)
    return values[name]


def update(file: pathlib.Path, counts: Counts) -> None:
    """Replace every bound with its count plus the margin, and keep the file's comments."""
    document = tomlkit.parse(file.read_text("utf-8"))
    document["python"], document["machine"] = _platform()
    for table, found in counts.items():
        factor = _TABLE_FACTORS.get(table, _FACTOR)
        parent = document if table == "reference" else document.setdefault("bounds", {})
        values = parent.setdefault(table, {})
        for name in values.keys() - found.keys():
            del values[name]
        for name, count in found.items():
            rounded = float(f"{count * factor:.4g}")
            values[name] = int(rounded) if rounded.is_integer() else rounded
    file.write_text(tomlkit.dumps(document), "utf-8")
