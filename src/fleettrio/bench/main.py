"""Run the selected benchmarks in sequence, then print, record and compare their results."""

import importlib
import pathlib
from collections.abc import Callable, Iterator, Sequence
from typing import BinaryIO, cast

import msgspec

from fleettrio.bench import BENCHMARKS, HEADLINE
from fleettrio.bench.context import ROUNDS, Context
from fleettrio.bench.peers import BASELINE, CELERY
from fleettrio.bench.reporting import report
from fleettrio.bench.reporting.environment import commit, environment, load
from fleettrio.bench.reporting.recorded import results_folder, write_csv
from fleettrio.bench.results import ResultsUnreadable, Row, Run, read_results, regressions
from fleettrio.cli.common.output import echo, note, print_error, warn
from fleettrio.config.broker import BrokerSettings
from fleettrio.errors import STOPPED, FleetTrioError
from fleettrio.testing.stopping import stopped_by_signals

_EXIT_REGRESSION = 3
_OWN_BROKER = "given with --broker"

Measure = Callable[[Context], Iterator[Row]]


def run_bench(
    names: Sequence[str],
    *,
    rounds: int = ROUNDS,
    json: pathlib.Path | BinaryIO | None = None,
    compare: pathlib.Path | None = None,
    is_recorded: bool = False,
    profile: pathlib.Path | None = None,
    broker: BrokerSettings | None = None,
) -> int:
    """Run the named benchmarks and return the exit code: 0, 3 for a regression against `compare`, 130 if interrupted.

    If `profile` is set, `hop` writes flame graphs to that folder instead of measuring. After an interruption or
    failure, the results so far are still printed, and all started processes are stopped. Only a benchmark that finishes
    replaces its recorded results. Raises FleetTrioError if a benchmark cannot run or a file is unusable.
    `broker` is the user's own broker, which only the headline can use.
    """
    earlier = read_results(compare) if compare else None
    if isinstance(json, pathlib.Path):
        _check_writable(json)
    folder = _results_folder() if is_recorded else None
    rows: list[Row] = []
    metadata: dict[str, str] = {}
    load_before = load()
    try:
        with stopped_by_signals(), Context(rounds=rounds, profile=profile) as context:
            if broker:
                context.use_broker(broker)
            try:
                for name in names:
                    _measure(name, context, rows, folder, load_before)
            finally:
                context.progress.end()
                metadata.update(environment(context.started_broker, load_before))
                if broker:
                    metadata["broker"] = _OWN_BROKER
    except KeyboardInterrupt:
        note("interrupted; all benchmark processes have been stopped")
        _show(names, rows, metadata)
        return STOPPED
    except FleetTrioError:
        _show(names, rows, metadata)
        raise
    _show(names, rows, metadata)
    if json is not None:
        write = json.write_bytes if isinstance(json, pathlib.Path) else json.write
        write(msgspec.json.format(msgspec.json.encode(Run(results=rows, environment=metadata)), indent=1))
    return _report_regressions(rows, earlier.results) if earlier else 0


def _measure(name: str, context: Context, rows: list[Row], folder: pathlib.Path | None, load_before: str) -> None:
    context.progress.begin(name)
    module = "fleettrio.bench.benchmarks.headline" if name == HEADLINE else BENCHMARKS[name]
    measure = cast(Measure, importlib.import_module(module).measure)
    found: list[Row] = []
    earlier = {row.key for row in rows}  # `baseline` shares some rows with `hop` and `latency`
    for row in measure(context):
        found.append(row)
        if row.key not in earlier:
            rows.append(row)
    if folder is not None:
        file = folder / f"{'profile' if context.profile else name}.csv"
        write_csv(file, found, environment(context.started_broker, load_before))


def _show(names: Sequence[str], rows: Sequence[Row], metadata: dict[str, str]) -> None:
    if not rows:
        return
    report.print_rows(rows)
    if len(names) > 1:
        report.print_goals(rows)
    if HEADLINE in names:
        _explain_headline(metadata)
    else:
        report.print_environment(metadata)


def _explain_headline(metadata: dict[str, str]) -> None:
    echo(f"Measured on {metadata['machine']}; load average at start: {metadata['load']}.")
    if metadata["broker"] == _OWN_BROKER:
        echo("Both hosts ran on this machine, so each message went to your broker and back.")
        return
    if BASELINE.is_installed:
        echo("The baseline is pika with encryption, signatures, deduplication, fsync and receipts, but no daemon.")
    if CELERY.is_installed:
        echo("Celery runs with its durable settings, but does not sign, encrypt or keep history.")
    if missing := [peer.library for peer in (BASELINE, CELERY) if not peer.is_installed]:
        echo(f"For more comparisons, add {' and '.join(missing)} to fleettrio's Python environment.")
    echo("To measure your own broker: fleettrio bench --broker URI")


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
    if commit().endswith("+"):
        warn("src has uncommitted changes, so `make check` will reject the recorded results")
    return folder
