"""Generate the tables in `docs/performance.md` from `benchmarks/results`.

`make docs` replaces the text between each pair of markers. The rest of the page is edited directly.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from fleettrio.bench.recorded import Recorded, newest, read_csv
from fleettrio.bench.report import format_value, goal_summary
from fleettrio.bench.results import Row

__all__ = ("IDLE_NOTE", "NO_RESULTS", "PAGE", "RESULTS", "TABLES", "draw", "recorded", "tables_on_page")

ROOT = Path(__file__).parents[2]
PAGE, RESULTS = ROOT / "docs" / "performance.md", ROOT / "benchmarks" / "results"
_MARKED = re.compile(r"<!-- figures: ([a-z-]+) -->\n(.*?)<!-- end -->\n", re.DOTALL)
NO_RESULTS = "No results are recorded.\n"
IDLE_NOTE = "The machine was idle at the start of every run.\n"
_AXES = {"in flight": "in flight", "body": "body bytes", "inboxes": "inboxes"}
_MAX_IDLE_LOAD_PER_CORE = 0.5


def recorded(folder: Path = RESULTS) -> list[Recorded]:
    """Return the newest recorded result for each row."""
    return list(newest(record for file in sorted(folder.glob("*.csv")) for record in read_csv(file)).values())


def draw(page: Path = PAGE, folder: Path = RESULTS) -> None:
    """Regenerate every table on the page."""
    records = recorded(folder)
    text = _MARKED.sub(
        lambda mark: f"<!-- figures: {mark[1]} -->\n{TABLES[mark[1]](records)}<!-- end -->\n", _text(page)
    )
    page.write_text(text, encoding="utf-8")


def tables_on_page() -> dict[str, str]:
    return dict(_MARKED.findall(_text(PAGE)))


def _text(page: Path) -> str:
    return page.read_text(encoding="utf-8")


# --- tables


def _environment(records: Sequence[Recorded]) -> str:
    times: dict[tuple[str, str, str, str], list[str]] = {}
    for record in records:
        times.setdefault((record.commit, record.machine, record.python, record.load), []).append(record.when)
    rows = [
        (f"`{commit}`", *others, min(at) if min(at) == max(at) else f"{min(at)} to {max(at)}")
        for (commit, *others), at in times.items()
    ]
    return _table(("commit", "machine", "Python", "load average at start", "recorded"), rows)


def _load(records: Sequence[Recorded]) -> str:
    """Report whether the one-minute load average was high at the start of any run."""
    if not records:
        return NO_RESULTS
    loads = [(float(record.load.partition(" ")[0] or 0), int(record.machine.split()[0])) for record in records]
    busy = [load for load, cores in loads if load > _MAX_IDLE_LOAD_PER_CORE * cores]
    if not busy:
        return IDLE_NOTE
    return (
        f"{len(busy)} of the {len(records)} recorded results come from a run that started on a busy machine "
        f"(load average up to {max(busy)}).\n"
    )


def _goals(records: Sequence[Recorded]) -> str:
    return "; ".join(goal_summary(record.row for record in records)) + ".\n"


def _section(ids: str) -> Callable[[Sequence[Recorded]], str]:
    """Return a renderer for the rows whose id matches the regular expression `ids`."""

    def table(records: Sequence[Recorded]) -> str:
        rows = [record.row for record in records if re.fullmatch(ids, record.row.id)]
        pure = {row.id: _value(row) for row in rows if row.implementation == "pure"}
        headers = ("row", "measurement", "result", "peer", "ratio", "±", "goal", "pure Python")
        lines = [
            (row.id, row.title, _value(row), _peer(row), _ratio(row), _spread(row), _goal(row), pure.get(row.id, "–"))
            for row in rows
            if row.implementation != "pure"
        ]
        used = [index for index in range(len(headers)) if any(line[index] != "–" for line in lines)]
        return _table([headers[index] for index in used], [[line[index] for index in used] for line in lines])

    return table


def _profile(records: Sequence[Recorded]) -> str:
    """Tabulate only the latest profile, because earlier ones may list different packages."""
    profiled = [record for record in records if record.row.goal_id == "profile"]
    latest = max((record.when for record in profiled), default="")
    shares: dict[str, dict[str, str]] = {}
    for record in profiled:
        if record.when == latest:
            _, side, package = record.row.id.split(".")
            shares.setdefault(package, {})[side] = _value(record.row)
    rows = [(f"`{name}`", sides.get("sending", "–"), sides.get("receiving", "–")) for name, sides in shares.items()]
    return _table(("package", "sending daemon", "receiving daemon"), rows)


def _curves(records: Sequence[Recorded]) -> str:
    by_key = {record.row.key: record.row for record in records}
    lines = []
    for row in by_key.values():
        if row.goal_id != "curve" or row.implementation != "compiled" or row.unit != "msg/s":
            continue
        ((axis, size),) = row.at.items()
        others = (f"{row.id} pure", f"{row.id}.p50 compiled", f"{row.id}.p99 compiled")
        pure, median, p99 = (_value(by_key[key]) if key in by_key else "–" for key in others)
        lines.append((f"{_AXES[axis]}: {size:,.0f}".replace(",", " "), _value(row), pure, _peer(row), median, p99))
    return _table(("parameter", "compiled", "pure Python", "peer", "median latency", "p99 latency"), lines)


def _paths(records: Sequence[Recorded]) -> str:
    by_id = {record.row.id: record.row for record in records if record.row.goal_id == "G14"}
    lines = []
    for path in dict.fromkeys(name.split(".")[-1] for name in by_id if not name.endswith(".p99")):
        rows = [by_id.get(f"G14.{origin}{path}{suffix}") for origin in ("here.", "") for suffix in ("", ".p99")]
        goal = next((row.goal for row in rows if row and row.goal), "–")
        statuses = dict.fromkeys(row.status for row in rows if row and row.status)
        lines.append((path, *(_value(row) if row else "–" for row in rows), goal, ", ".join(statuses)))
    return _table(("path", "local median", "local p99", "remote median", "remote p99", "goal", "status"), lines)


TABLES: dict[str, Callable[[Sequence[Recorded]], str]] = {
    "goals": _goals,
    "environment": _environment,
    "load": _load,
    "throughput": _section(r"G[567](\..+)?|room\.(broker|programs|hop)"),
    "qos": _section(r"qos\..+"),
    "curves": _curves,
    "latency": _section(r"G8(\.p99|\.pika)?|room\.commits"),
    "paths": _paths,
    "scale": _section(r"G(9|1[0-3])(\..+)?"),
    "monitoring": _section(r"monitoring\..+"),
    "failover": _section("failover"),
    "micro": _section(r"G[1-4](\..+)?|send|receive"),
    "wire": _section(r"wire\..+"),
    "relay": _section(r"relay\..+"),
    "bridge": _section(r"bridge\..+"),
    "profile": _profile,
}
"""Marker name → function that renders the Markdown for that marker."""


def _table(headers: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(cell.replace('|', '/') for cell in row)} |" for row in rows]
    if not lines:
        return NO_RESULTS
    return "\n".join((f"| {' | '.join(headers)} |", f"|{'---|' * len(headers)}", *lines, ""))


def _value(row: Row) -> str:
    return format_value(row.measured, row.unit) if row.measured is not None else "–"


def _spread(row: Row) -> str:
    return f"{row.spread:.0%}" if row.spread else "–"


def _goal(row: Row) -> str:
    return f"{row.goal}: {row.status}" if row.goal else "–"


def _peer(row: Row) -> str:
    if row.peer is None:
        return "–"
    # The `growth` rows use the smallest size of their own series as the peer.
    name = f"N = {row.peer_name}:" if row.peer_name.isdigit() else row.peer_name
    return f"{name} {format_value(row.peer, row.unit)}"


def _ratio(row: Row) -> str:
    return f"{format_value(row.ratio)} ×" if row.ratio is not None else "–"
