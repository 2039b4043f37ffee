"""Print benchmark results as 80-column tables, with a summary of the goals."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Mapping, Sequence

from fleettrio.bench.results import Row
from fleettrio.cli.common.output import echo, print_table

__all__ = ("GOALS", "format_value", "goal_rows", "goal_summary", "print_environment", "print_goals", "print_rows")

GOALS = tuple(f"G{number}" for number in range(1, 15))
_HEADERS = ("row", "measured", "peer", "ratio", "±", "goal", "status")
_PATH_NAMES = {"stock": "standard"}


def print_rows(rows: Iterable[Row]) -> None:
    """Print one table per configuration (implementation, broker path and fsync mode)."""
    ordered = sorted(rows, key=lambda row: _configuration(row) or "~")  # Stable, so rows stay in measurement order.
    for configuration, group in itertools.groupby(ordered, key=_configuration):
        print(f"\n{configuration or 'Any configuration'}\n")
        _print_table(list(group))


def print_goals(rows: Sequence[Row]) -> None:
    """Print the rows that have goals, followed by a summary."""
    print("\nGoals\n")
    _print_table(goal_rows(rows))
    print()
    for line in goal_summary(rows):
        echo(line)


def goal_rows(rows: Iterable[Row]) -> list[Row]:
    """Return the rows that have goals, ordered by goal. Pure-Python rows are excluded."""
    found = [row for row in rows if row.goal and row.implementation != "pure"]
    return sorted(found, key=lambda row: GOALS.index(row.goal_id) if row.goal_id in GOALS else 99)


def goal_summary(rows: Iterable[Row]) -> list[str]:
    """Return lines that count the goals met and list the others by status."""
    with_goals = goal_rows(rows)
    by_goal = {goal: {row.status for row in with_goals if row.goal_id == goal} for goal in GOALS}
    lines = [f"{sum(statuses == {'met'} for statuses in by_goal.values())} of {len(GOALS)} goals met"]
    for status in ("missed", "suspect", "no result"):
        found = [goal for goal, statuses in by_goal.items() if status in statuses]
        lines += [f"{status}: {', '.join(found)}"] if found else []
    unmeasured = [goal for goal, statuses in by_goal.items() if not statuses]
    return lines + ([f"not measured: {', '.join(unmeasured)}"] if unmeasured else [])


def print_environment(metadata: Mapping[str, str]) -> None:
    print("\nEnvironment\n")
    print_table(("name", "value"), [(name, value) for name, value in metadata.items() if value], has_heading=False)


def format_value(value: float | None, unit: str = "") -> str:
    """Format with about three digits and grouped thousands (`4 812 msg/s`, `0.412 µs`), or as `-` for None."""
    if value is None:
        return "-"
    digits = 0 if abs(value) >= 100 else 1 if abs(value) >= 10 else 2 if abs(value) >= 1 else 3
    return f"{value:,.{digits}f} {unit}".replace(",", " ").strip()


def _configuration(row: Row) -> str:
    labels = (
        row.implementation,
        row.lane and f"{_PATH_NAMES.get(row.lane, row.lane)} path",
        row.fsync and f"fsync {row.fsync}",
    )
    return ", ".join(filter(None, labels)).capitalize()


def _print_table(rows: Sequence[Row]) -> None:
    """Print rows grouped under their titles, with the same column widths in every group."""
    lines = {id(row): _line(row) for row in rows}
    columns = zip(_HEADERS, *lines.values(), strict=True)
    headers = [column[0].ljust(max(map(len, column))) for column in columns]
    for number, heading in enumerate(dict.fromkeys(map(_heading, rows))):
        echo(heading)
        group = [lines[id(row)] for row in rows if _heading(row) == heading]
        print_table(headers, group, indent="  ", has_heading=not number)
    for row in rows:
        for note in row.notes:
            echo(f"{row.key}: {note}", indent="    ")


def _heading(row: Row) -> str:
    return f"{row.title}, {row.unit}"


def _line(row: Row) -> tuple[str, ...]:
    return (
        row.id,
        format_value(row.measured),
        f"{row.peer_name} {format_value(row.peer)}" if row.peer_name else "-",
        "-" if row.ratio is None else f"{format_value(row.ratio)} ×",
        "-" if row.measured is None else f"{row.spread:.0%}",
        row.goal.removesuffix(row.unit).rstrip() or "-",
        row.status or "-",
    )
