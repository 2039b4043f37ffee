"""Run the selected benchmarks in sequence, then print, record and compare their results."""

from __future__ import annotations

import importlib
import pathlib
from collections.abc import Callable, Iterator, Sequence
from typing import cast

import msgspec

from fleettrio.bench import BENCHMARKS, report
from fleettrio.bench.context import ROUNDS, Context
from fleettrio.bench.environment import environment, load
from fleettrio.bench.recorded import append_csv, results_folder
from fleettrio.bench.results import ResultsUnreadable, Row, Run, read_results, regressions
from fleettrio.cli.common.output import note, print_error
from fleettrio.errors import STOPPED, FleetTrioError
from fleettrio.testing.stopping import stopped_by_signals

__all__ = ("run_bench",)

_EXIT_REGRESSION = 3

Measure = Callable[[Context], Iterator[Row]]


def run_bench(
    names: Sequence[str],
    *,
    rounds: int = ROUNDS,
    json: pathlib.Path | None = None,
    compare: pathlib.Path | None = None,
    is_recorded: bool = False,
    profile: pathlib.Path | None = None,
) -> int:
    """Run the named benchmarks and return the exit code: 0, 3 for a regression against `compare`, 130 if interrupted.

    If `profile` is set, `hop` writes flame graphs to that folder instead of measuring. After an interruption or
    failure, the results so far are still printed and recorded, and all started processes are stopped. Raises
    FleetTrioError if a benchmark cannot run or a file is unusable.
    """
    earlier = read_results(compare) if compare else None
    if json is not None:
        _check_writable(json)
    folder = _results_folder() if is_recorded else None
    rows: list[Row] = []
    metadata: dict[str, str] = {}
    load_before = load()
    try:
        with stopped_by_signals(), Context(rounds=rounds, profile=profile) as context:
            try:
                for name in names:
                    _measure(name, context, rows, folder, load_before)
            finally:
                context.progress.end()
                metadata.update(environment(context.started_broker, load_before))
    except KeyboardInterrupt:
        note("interrupted; all benchmark processes have been stopped")
        _show(names, rows, metadata)
        return STOPPED
    except FleetTrioError:
        _show(names, rows, metadata)
        raise
    _show(names, rows, metadata)
    if json is not None:
        json.write_bytes(msgspec.json.format(msgspec.json.encode(Run(results=rows, environment=metadata)), indent=1))
    return _report_regressions(rows, earlier.results) if earlier else 0


def _measure(name: str, context: Context, rows: list[Row], folder: pathlib.Path | None, load_before: str) -> None:
    context.progress.begin(name)
    measure = cast(Measure, importlib.import_module(BENCHMARKS[name]).measure)
    found: list[Row] = []
    try:
        for row in measure(context):
            found.append(row)
            rows.append(row)
    finally:
        if folder is not None and found:
            append_csv(folder / f"{name}.csv", found, environment(context.started_broker, load_before))


def _show(names: Sequence[str], rows: Sequence[Row], metadata: dict[str, str]) -> None:
    if not rows:
        return
    report.print_rows(rows)
    report.print_environment(metadata)
    if len(names) > 1:
        report.print_goals(rows)


def _report_regressions(rows: Sequence[Row], earlier: Sequence[Row]) -> int:
    messages = regressions(rows, earlier)
    for message in messages:
        print_error(message)
    return _EXIT_REGRESSION if messages else 0


def _check_writable(file: pathlib.Path) -> None:
    """Fail before measuring if `file` cannot be written, without leaving an empty file behind."""
    is_new = not file.exists() and not file.is_symlink()
    try:
        file.open("ab").close()
        if is_new:
            file.unlink()
    except OSError as error:
        raise ResultsUnreadable(f"cannot write {file}: {error.strerror}", hint="choose another file") from None


def _results_folder() -> pathlib.Path:
    folder = results_folder()
    if folder is None:
        raise ResultsUnreadable(
            "cannot record to benchmarks/results: fleettrio is not running from a source checkout",
            hint="omit --record, or run from a checkout",
        )
    return folder
