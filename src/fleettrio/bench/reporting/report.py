"""Print benchmark results as 80-column tables, with a summary of the goals."""

from collections.abc import Iterable, Mapping, Sequence

from fleettrio.bench.results import Row
from fleettrio.cli.common.output import echo, print_table

_HEADERS = ("fleettrio", "compared with", "ratio", "±", "goal", "status")
_LEGENDS = {
    "ratio": "A ratio above 1 favours fleettrio, whatever the unit.",
    "±": "± is half the interquartile range of the rounds.",
}


def print_rows(rows: Sequence[Row]) -> None:
    """Print one table, with each name on a line of its own above its figures and notes. Empty columns are omitted."""
    groups: dict[str, list[Row]] = {}
    for row in rows:
        groups.setdefault(row.name, []).append(row)
    lines = [_HEADERS, *(_cells(row) for group in groups.values() for row in group)]
    columns = list(zip(*lines, strict=True))
    widths = {number: max(map(len, cells)) for number, cells in enumerate(columns) if set(cells[1:]) != {"-"}}

    def print_line(cells: Sequence[str]) -> None:
        print("  " + "  ".join(cells[number].ljust(width) for number, width in widths.items()).rstrip())

    print()
    print_line(_HEADERS)
    previous: list[str] = []
    for name, group in groups.items():
        echo(name[:1].upper() + name[1:])
        for row in group:
            print_line(_cells(row))
        notes = list(dict.fromkeys(note for row in group for note in row.notes))
        for note in ["as above"] if notes and notes == previous else notes:
            echo(f"note: {note}", indent="      ")
        previous = notes
    print()
    if legend := [_LEGENDS[_HEADERS[number]] for number in widths if _HEADERS[number] in _LEGENDS]:
        echo(" ".join(legend))


def print_goals(rows: Sequence[Row]) -> None:
    """Print how many goals were met, and name the others."""
    print(f"\n{goal_count(rows)} goals met")
    for row in rows:
        if row.goal and not row.met:
            echo(f"{row.status}: {row.name} (goal: {row.goal})", indent="  ")


def goal_count(rows: Iterable[Row]) -> str:
    """Return, for example, `3 of 4` if four rows have a goal and three meet it."""
    met = [bool(row.met) for row in rows if row.goal]
    return f"{sum(met)} of {len(met)}"


def print_environment(metadata: Mapping[str, str]) -> None:
    print("\nEnvironment\n")
    print_table(("name", "value"), [(name, value) for name, value in metadata.items() if value], has_heading=False)


def format_value(value: float | None, unit: str = "") -> str:
    """Format with about three digits and grouped thousands (`4 812 msg/s`, `0.412 µs`), or as `-` for None."""
    if value is None:
        return "-"
    digits = 0 if abs(value) >= 100 else 1 if abs(value) >= 10 else 2 if abs(value) >= 1 else 3
    return f"{value:,.{digits}f} {unit}".replace(",", " ").strip()


def format_spread(spread: float) -> str:
    """Format a spread as a percentage, or as `-` if there is none, as for a single sample."""
    return "-" if not spread else "<1%" if spread < 0.01 else f"{spread:.0%}"


def _cells(row: Row) -> tuple[str, ...]:
    return (
        format_value(row.measured, row.unit),
        f"{row.peer_label} {format_value(row.peer)}".lstrip(),
        format_value(row.ratio, "×"),
        format_spread(row.spread),
        row.goal or "-",
        row.status or "-",
    )
