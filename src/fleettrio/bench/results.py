"""Benchmark result rows, their goals, and comparison between runs.

A ratio compares fleettrio with a peer and is oriented so that higher is better for every unit; above 1, fleettrio wins.
It is the median of the per-round ratios. A goal bounds either the ratio or the measured value.
"""

import pathlib
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from fleettrio.bench.samples import Samples, ratios
from fleettrio.errors import FleetTrioError

MORE_IS_BETTER = frozenset({"msg/s", "tasks/s", "×", "MB/s"})
"""Units for which higher values are better. For all other units, lower is better."""
TOLERANCE = 0.2
"""The fraction by which a ratio may drop between runs, to allow for differences in machine conditions."""


class ResultsUnreadable(FleetTrioError):
    """A results file is missing, invalid or cannot be written."""

    exit_code = 2


class Goal(msgspec.Struct, frozen=True):
    """An upper or lower bound on a row's ratio or measured value."""

    bound: float
    metric: str
    """`ratio` or `measured`."""
    is_upper_bound: bool = False

    def text(self, unit: str) -> str:
        bound = float(f"{self.bound:.3g}")  # rounded, but printed without an exponent
        return f"{'≤' if self.is_upper_bound else '≥'} {bound:g} {'×' if self.metric == 'ratio' else unit}"

    def is_met(self, measured: float, ratio: float | None) -> bool | None:
        """Return whether the bound holds, or None if the bounded value is unavailable."""
        value = ratio if self.metric == "ratio" else measured
        if value is None:
            return None
        return value <= self.bound if self.is_upper_bound else value >= self.bound


def ratio_at_least(bound: float) -> Goal:
    """Require a ratio of at least `bound`: 10 means ten times as fast, 0.5 at most twice as slow."""
    return Goal(bound, "ratio")


def at_most(bound: float) -> Goal:
    """Require a measured value of at most `bound`, in the row's unit."""
    return Goal(bound, "measured", is_upper_bound=True)


def at_least(bound: float) -> Goal:
    """Require a measured value of at least `bound`, in the row's unit."""
    return Goal(bound, "measured")


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """One benchmark result. If the measurement failed, `measured` is None and `notes` gives the reason."""

    id: str
    """With `implementation`, a stable key across runs. It appears only in JSON and CSV; people see `name`."""
    title: str
    """What is measured. In a series, `N` stands for the value in `at`."""
    unit: str
    measured: float | None
    peer: float | None = None
    """The peer's value, in the same unit."""
    peer_name: str = ""
    ratio: float | None = None
    goal: str = ""
    met: bool | None = None
    suspect: bool = False
    """True if the comparison is unreliable (the peer ran far below expectation), so the goal is not evaluated."""
    spread: float = 0.0
    """Relative spread of the ratio, or of the value if there is no ratio: 0.05 is ± 5 %. 0 for a single sample."""
    implementation: str = ""
    """`compiled` or `pure`."""
    lane: str = ""
    """The path to and from the broker: `fast`, or `stock` for the standard path."""
    fsync: str = ""
    """SQLite's `synchronous` mode: `FULL`, or empty if nothing is stored."""
    notes: tuple[str, ...] = ()
    at: dict[str, float] = {}
    """The varied parameters, used for plotting: `{"body": 1024, "in flight": 64}`."""

    @property
    def key(self) -> str:
        return f"{self.id} {self.implementation}".rstrip()

    @property
    def name(self) -> str:
        """The title with the size filled in, and any departure from the default configuration."""
        title = self.title
        for size in self.at.values():
            title = re.sub(r"\bN\b", f"{size:,.0f}", title)
        departures = []
        if self.implementation == "pure":
            departures.append("pure Python")
        if self.lane == "stock":
            departures.append("standard path")
        return f"{title} ({', '.join(departures)})" if departures else title

    @property
    def is_own_peer(self) -> bool:
        """Whether the peer is the smallest size of this row's own series."""
        return self.peer_name.isdigit()

    @property
    def peer_label(self) -> str:
        return f"size {self.peer_name}:" if self.is_own_peer else self.peer_name

    @property
    def status(self) -> str:
        if self.suspect:
            return "suspect"
        if self.measured is None or (self.goal and self.met is None):
            return "no result"
        return {True: "met", False: "missed", None: ""}[self.met]


def row(
    id: str,  # noqa: A002 - matches the field name
    title: str,
    unit: str,
    ours: Samples,
    peer: Samples | None = None,
    *,
    peer_name: str = "",
    goal: Goal | None = None,
    suspect: bool = False,
    implementation: str = "",
    lane: str = "",
    fsync: str = "",
    notes: Iterable[str] = (),
    at: Mapping[str, float] | None = None,
) -> Row:
    """Build a row from fleettrio's and the peer's samples. If `suspect` is set, the goal is not evaluated."""
    ratio = None
    if peer is not None:
        ratio = ratios(ours, peer) if unit in MORE_IS_BETTER else ratios(peer, ours)
    median_ratio = None if ratio is None else ratio.median
    met = goal.is_met(ours.median, median_ratio) if goal and not suspect else None
    return Row(
        id=id,
        title=title,
        unit=unit,
        measured=ours.median,
        peer=None if peer is None else peer.median,
        peer_name=peer_name,
        ratio=median_ratio,
        goal=goal.text(unit) if goal else "",
        met=met,
        suspect=suspect,
        spread=(ratio or ours).spread,
        implementation=implementation,
        lane=lane,
        fsync=fsync,
        notes=tuple(notes),
        at=dict(at or {}),
    )


def failed_row(id: str, title: str, unit: str, reason: str, *, goal: Goal | None = None, **labels: Any) -> Row:  # noqa: A002
    """Build the row for a measurement that failed for `reason`."""
    return Row(
        id=id, title=title, unit=unit, measured=None, goal=goal.text(unit) if goal else "", notes=(reason,), **labels
    )


def single_round(rows: Sequence[tuple[str, str, str, Goal]], measure: Callable[[], Sequence[float]]) -> Iterator[Row]:
    """Call `measure` once and yield a row for each `(id, title, unit, goal)`.

    Use this for values that are so far from their bound that noise cannot change the outcome.
    """
    try:
        values = measure()
    except FleetTrioError as error:
        for case, title, unit, goal in rows:
            yield failed_row(case, title, unit, str(error), goal=goal)
        return
    for (case, title, unit, goal), value in zip(rows, values, strict=True):
        yield row(case, title, unit, Samples((value,)), goal=goal, fsync="FULL")


class Run(msgspec.Struct, frozen=True, kw_only=True):
    """The results and environment of one run, as written by `--json`."""

    results: list[Row]
    environment: dict[str, str]


def read_results(file: pathlib.Path) -> Run:
    """Load an earlier run's JSON file. Raises `ResultsUnreadable` with the file name and the cause."""
    try:
        return msgspec.json.decode(file.read_bytes(), type=Run)
    except OSError as error:
        raise ResultsUnreadable(
            f"{file}: {error.strerror}", hint="write one: fleettrio bench all --json FILE"
        ) from None
    except msgspec.DecodeError as error:
        raise ResultsUnreadable(
            f"{file} is not a benchmark results file: {error}", hint="write one: fleettrio bench all --json FILE"
        ) from None


def regressions(results: Iterable[Row], earlier: Iterable[Row], tolerance: float = TOLERANCE) -> list[str]:
    """Return a message for each row whose ratio dropped by more than the fraction `tolerance`.

    A row that used to have a ratio and now has none is also a regression. Earlier rows that are absent from `results`
    are ignored.
    """
    floors = {old.key: old.ratio * (1 - tolerance) for old in earlier if old.ratio is not None and not old.suspect}
    messages = []
    for new in results:
        floor = floors.get(new.key)
        if floor is None or new.suspect:
            continue
        if new.ratio is None:
            messages.append(f"{new.name}: no ratio, expected at least {floor:.2f} × ({'; '.join(new.notes)})")
        elif new.ratio < floor:
            messages.append(
                f"{new.name}: ratio to {new.peer_label} is {new.ratio:.2f} ×, expected at least {floor:.2f} ×"
            )
    return messages
