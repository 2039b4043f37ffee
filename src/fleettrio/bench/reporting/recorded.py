"""Read and write the CSV files of `fleettrio bench --record`. Each line includes the commit, machine and load.

Each file holds the latest run of one benchmark. They are the only source for the tables in `docs/performance.md`.
"""

import csv
import pathlib
import time
from collections.abc import Iterable, Iterator, Mapping

import msgspec

from fleettrio.bench.context import checkout
from fleettrio.bench.reporting.environment import history
from fleettrio.bench.results import ResultsUnreadable, Row

_ENVIRONMENT_COLUMNS = ("commit", "machine", "load", "python", "compiled", "broker")
_COLUMNS = (
    "when", *_ENVIRONMENT_COLUMNS, "id", "implementation", "lane", "fsync", "title", "at",
    "unit", "measured", "peer", "peer_name", "ratio", "spread", "goal", "met", "suspect",
)  # fmt: skip
_ROW_COLUMNS = tuple(name for name in _COLUMNS if name in Row.__struct_fields__)
_HINT = "record results: fleettrio bench all --record"


class Recorded(msgspec.Struct, frozen=True, kw_only=True):
    """A result and its environment. `load` is the load average at the start of the run, and `when` is in UTC."""

    when: str
    commit: str
    machine: str
    python: str
    load: str
    row: Row


def results_folder() -> pathlib.Path | None:
    """Return the checkout's `benchmarks/results` folder, or None outside a checkout."""
    root = checkout()
    return None if root is None else root / "benchmarks" / "results"


def write_csv(file: pathlib.Path, rows: Iterable[Row], metadata: Mapping[str, str]) -> None:
    """Replace the results in `file`."""
    when = time.strftime("%Y-%m-%dT%H:%MZ", time.gmtime())
    shown = {name: metadata.get(name, "") for name in _ENVIRONMENT_COLUMNS}
    with open(file, "w", encoding="utf-8", newline="") as stream:
        writer = csv.DictWriter(stream, _COLUMNS, lineterminator="\n")
        writer.writeheader()
        for row in rows:
            writer.writerow({"when": when, **shown, **_cells(row)})


def read_csv(file: pathlib.Path) -> list[Recorded]:
    """Read all results. Raises `ResultsUnreadable` with the file name and any invalid line's number."""
    try:
        lines = list(csv.DictReader(file.read_text("utf-8").splitlines()))
    except (OSError, UnicodeDecodeError, csv.Error) as error:
        reason = error.strerror if isinstance(error, OSError) else str(error)
        raise ResultsUnreadable(f"{file}: {reason}", hint=_HINT) from None
    records = []
    for number, line in enumerate(lines, 2):
        try:
            records.append(_parse_line(line))
        except (KeyError, ValueError, msgspec.ValidationError) as error:
            reason = f"missing column {error}" if isinstance(error, KeyError) else str(error)
            raise ResultsUnreadable(f"{file}, line {number}: invalid benchmark result: {reason}", hint=_HINT) from None
    return records


def newest(records: Iterable[Recorded]) -> dict[str, Recorded]:
    """Return the latest result for each row key, in order of first appearance."""
    last: dict[str, Recorded] = {}
    for record in records:
        before = last.get(record.row.key)
        if before is None or record.when >= before.when:
            last[record.row.key] = record
    return last


def unknown_commits(root: pathlib.Path) -> Iterator[tuple[pathlib.Path, str]]:
    """Yield each results file of the checkout `root` with the commits that it cites but that are not in its history.

    A commit with uncommitted changes is unknown too. Nothing is yielded if the history is not available.
    """
    if commits := history(root):
        for file in sorted(root.glob("benchmarks/results/*.csv")):
            for cited in dict.fromkeys(record.commit for record in read_csv(file)):
                if not (cited and any(commit.startswith(cited) for commit in commits)):
                    yield file, cited


def _cells(row: Row) -> dict[str, str]:
    plain = {name: getattr(row, name) for name in _ROW_COLUMNS if name != "at"}
    cells = {name: f"{value:.6g}" if isinstance(value, float) else value for name, value in plain.items()}
    parameters = ";".join(f"{name}={value:g}" for name, value in row.at.items())
    return {**{name: "" if value is None else str(value) for name, value in cells.items()}, "at": parameters}


def _parse_line(line: Mapping[str, str]) -> Recorded:
    cells: dict[str, object] = {name: line[name] or None for name in _ROW_COLUMNS}
    pairs = (pair.partition("=") for pair in line["at"].split(";") if pair)
    given = {name: cell for name, cell in cells.items() if cell is not None}
    for name in ("met", "suspect"):
        if name in given:
            given[name] = str(given[name]).lower()
    row = msgspec.convert(
        {"measured": None, **given, "at": {name: value for name, _, value in pairs}}, Row, strict=False
    )
    return Recorded(**{name: line[name] for name in ("when", "commit", "machine", "python", "load")}, row=row)
