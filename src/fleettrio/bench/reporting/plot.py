"""Draw charts of throughput, latency and cost from recorded results.

There is one chart per varied parameter (`Row.at`), with one panel per unit and one line per series. Drawing requires
matplotlib, an optional dependency that nothing else uses.
"""

import importlib
import pathlib
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from fleettrio.bench.reporting.recorded import Recorded, newest, read_csv, results_folder
from fleettrio.bench.results import ResultsUnreadable, Row
from fleettrio.errors import FleetTrioError

_AXES = {
    "in flight": "messages in flight",
    "body": "body size (bytes)",
    "inboxes": "inboxes",
    "held": "queued messages",
}
_PANELS = {"msg/s": "throughput (msg/s)", "ms": "latency (ms)", "µs": "CPU per message (µs)"}
"""Unit → axis label, from the top panel down. Panels for other units follow."""
_LOG_SCALE_RATIO = 20
"""An axis is logarithmic if its largest value is at least this multiple of its smallest."""


class PlotError(FleetTrioError):
    """There is no data to plot, matplotlib is missing, or the output cannot be written."""


class Line(msgspec.Struct, frozen=True):
    """A series of points sorted by x. A peer's line is dashed."""

    label: str
    points: tuple[tuple[float, float], ...]
    is_peer: bool = False


class Chart(msgspec.Struct, frozen=True):
    """The data for one image. `panels` is keyed by unit, and `caption` lists the commits and machines."""

    axis: str
    panels: dict[str, tuple[Line, ...]]
    caption: str

    @property
    def file_name(self) -> str:
        return f"{self.axis.replace(' ', '-')}.png"


def plot(files: Sequence[pathlib.Path], out: pathlib.Path) -> list[pathlib.Path]:
    """Plot `files`, or by default the checkout's recorded results, into the folder `out`, creating it if needed.

    Raises `PlotError`, or `ResultsUnreadable` if a file is not a benchmark CSV.
    """
    chosen = list(files) or _recorded_files()
    found = charts(one for file in chosen for one in read_csv(file))
    if not found:
        names = ", ".join(file.name for file in chosen)
        raise PlotError(
            f"nothing to plot: no result in {names} was measured at more than one size",
            hint="record results: fleettrio bench curve --record",
        )
    figure_module = _import_matplotlib()
    try:
        out.mkdir(parents=True, exist_ok=True)
        return [_draw(figure_module, chart, out / chart.file_name) for chart in found]
    except OSError as error:
        raise PlotError(f"cannot write charts to {out}: {error.strerror}", hint="choose another folder") from None


def charts(recorded: Iterable[Recorded]) -> list[Chart]:
    """Group the newest results into charts, omitting lines with fewer than two points."""
    latest = [one for one in newest(recorded).values() if len(one.row.at) == 1 and one.row.measured is not None]
    axes = dict.fromkeys(axis for one in latest for axis in one.row.at)
    found = []
    for axis in axes:
        records = [one for one in latest if axis in one.row.at]
        units = dict.fromkeys([*_PANELS, *(one.row.unit for one in records)])
        panels = {unit: _lines(axis, [one.row for one in records if one.row.unit == unit]) for unit in units}
        if drawn := {unit: lines for unit, lines in panels.items() if lines}:
            caption = dict.fromkeys(f"commit {one.commit}, {one.when}, {one.machine}" for one in records)
            found.append(Chart(axis, drawn, "\n".join(caption)))
    return found


def _lines(axis: str, rows: Sequence[Row]) -> tuple[Line, ...]:
    ours: dict[str, list[tuple[float, float]]] = {}
    peers: dict[str, list[tuple[float, float]]] = {}
    for row in rows:
        assert row.measured is not None
        suffix = f" ({row.implementation})" if row.implementation else ""
        ours.setdefault(row.title + suffix, []).append((row.at[axis], row.measured))
        if row.peer is not None and not row.is_own_peer:
            peers.setdefault(row.peer_name, []).append((row.at[axis], row.peer))
    solid = [Line(label, tuple(sorted(points))) for label, points in ours.items() if len(points) > 1]
    # The peer's value appears in the rows of both implementations, so remove duplicates.
    dashed = [Line(label, tuple(sorted(set(points))), is_peer=True) for label, points in peers.items()]
    return (*solid, *(line for line in dashed if len(line.points) > 1))


def _recorded_files() -> list[pathlib.Path]:
    folder = results_folder()
    files = sorted(folder.glob("*.csv")) if folder else []
    if not files:
        raise ResultsUnreadable(
            "no recorded results found", hint="pass a CSV file, or record results: fleettrio bench curve --record"
        )
    return files


def _import_matplotlib() -> Any:
    try:
        return importlib.import_module("matplotlib.figure")
    except ImportError:
        raise PlotError(
            "plotting requires matplotlib, which is not installed", hint="python -m pip install 'matplotlib>=3.9'"
        ) from None


def _draw(figure_module: Any, chart: Chart, file: pathlib.Path) -> pathlib.Path:
    height = 2.6 * len(chart.panels) + 0.8
    figure = figure_module.Figure(figsize=(7.2, height), layout="constrained")
    panels = figure.subplots(len(chart.panels), sharex=True, squeeze=False)
    for (unit, lines), (panel,) in zip(chart.panels.items(), panels, strict=True):
        for line in lines:
            xs, ys = zip(*line.points, strict=True)
            style = {"linestyle": "--", "color": "0.5"} if line.is_peer else {}
            panel.plot(xs, ys, marker="o", markersize=4, label=line.label, **style)
        sizes = sorted({x for line in lines for x, _ in line.points})
        panel.set_xscale("log" if _needs_log_scale(sizes) else "linear")
        panel.set_xticks(sizes, [f"{size:,.0f}".replace(",", " ") for size in sizes])
        panel.minorticks_off()
        heights = [y for line in lines for _, y in line.points]
        if _needs_log_scale(heights):
            panel.set_yscale("log")
            panel.yaxis.set_major_formatter("{x:g}")
            panel.yaxis.set_minor_formatter(lambda *_: "")
        else:
            panel.set_ylim(0, 1.25 * max(heights))  # Leave space for the legend.
        panel.set_ylabel(_PANELS.get(unit, unit), fontsize=8)
        panel.tick_params(labelsize=8)
        panel.grid(alpha=0.3)
        panel.legend(fontsize=7)
    panels[-1][0].set_xlabel(_AXES.get(chart.axis, chart.axis), fontsize=8)
    figure.suptitle(chart.caption, fontsize=6, color="0.4")
    figure.savefig(file, dpi=110, metadata={"Software": None})
    return file


def _needs_log_scale(values: Sequence[float]) -> bool:
    return min(values) > 0 and max(values) >= _LOG_SCALE_RATIO * min(values)
