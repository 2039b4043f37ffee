"""Generate the tables in `docs/performance.md` and `benchmarks/README.md` from `benchmarks/results`.

`make docs` replaces the text between each pair of markers. The rest of the page is edited directly.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

from fleettrio.bench.reporting.recorded import Recorded, read_csv
from fleettrio.bench.reporting.report import format_spread, format_value
from fleettrio.bench.results import MORE_IS_BETTER, Row

ROOT = Path(__file__).parents[2]
PAGE, RESULTS = ROOT / "docs" / "performance.md", ROOT / "benchmarks" / "results"
GOALS_PAGE = ROOT / "benchmarks" / "README.md"
_MARKED = re.compile(r"<!-- figures: ([a-z-]+) -->\n(.*?)<!-- end -->\n", re.DOTALL)
NO_RESULTS = "No results are recorded.\n"
OTHERS = {
    "hop": ("G5", "Hop throughput"),
    "local": ("G11", "Message on one host"),
    "pool": ("pool.cpu", "CPU per task, pool of 20"),
    "files": ("files.rate", "Attachment, 200 MiB"),
    "spawn": ("spawn.second", "Second spawn, 50 MiB repository"),
    "runs": ("runs.task", "Task of a run, 5,000 files"),
    "curve": ("curve.in-flight.1", "One message in flight"),
    "scale": ("G10", "CPU tracking 200 hosts"),
    "memory": ("memory.level", "After 48,000 messages"),
    "failover": ("failover", "Recovery from node failure"),
    "qos": ("qos.uplink", "Ping during a flood"),
    "relay": ("relay.rate", "Between regions"),
    "bridge": ("bridge.rate", "Without a broker"),
    "monitoring": ("monitoring.scrape", "Scrape, 100,000 messages"),
    "history": ("history.search", "Search, 100,000 messages"),
    "micro": ("receive", "Receive path"),
    "wire": ("wire.bytes", "Traffic per message"),
}
"""Benchmark → the id and short name of the one row that the page shows."""
_BASELINE = {
    "hop.baseline": "Throughput, 1 KiB",
    "hop.baseline.large": "Throughput, 256 KiB",
    "latency.baseline.pull": "Round trip, pull agent",
    "latency.baseline": "Round trip, stream agent",
    "hop.baseline.cpu": "CPU per message",
    "hop.inboxes": "100 active inboxes, against one",
}
_TASKS = {
    "tasks.rate.default.small": "Batch of 1,000, against Celery",
    "tasks.rate.default": "Batch of 3,000, against Celery",
    "tasks.rate": "Batch of 3,000, prefetch of 64, against Celery",
    "tasks.call": "Single call, against Celery",
    "tasks.cpu": "CPU of both daemons per task, with indexing",
    "tasks.scaling": "Time per task in a batch of 30,000, against 3,000",
    "tasks.memory": "Peak memory of the larger daemon in that batch",
}
_MAX_IDLE_LOAD_PER_CORE = 0.5
_PROFILED_PACKAGES = 5

Results = Mapping[str, Sequence[Recorded]]


def recorded(folder: Path = RESULTS) -> Results:
    """Return the results of each benchmark."""
    return {file.stem: read_csv(file) for file in sorted(folder.glob("*.csv"))}


def draw(page: Path = PAGE, folder: Path = RESULTS) -> None:
    """Regenerate every table on the page."""
    results = recorded(folder)
    text = _MARKED.sub(
        lambda mark: f"<!-- figures: {mark[1]} -->\n{TABLES[mark[1]](results)}<!-- end -->\n", _text(page)
    )
    page.write_text(text, encoding="utf-8")


def tables_on_page() -> dict[str, str]:
    return dict(_MARKED.findall(_text(PAGE) + _text(GOALS_PAGE)))


def _text(page: Path) -> str:
    return page.read_text(encoding="utf-8")


def _rows(results: Results, benchmark: str) -> dict[str, Row]:
    """Return a benchmark's rows by id, without those of the pure-Python fallback."""
    return {one.row.id: one.row for one in results.get(benchmark, ()) if one.row.implementation != "pure"}


# --- tables


def _environment(results: Results) -> str:
    """List each commit and machine with its benchmarks, newest first. The largest group needs no names."""
    groups: dict[tuple[str, str, str], list[str]] = {}
    firsts = {name: records[0] for name, records in results.items() if records}
    for name, first in sorted(firsts.items(), key=lambda item: item[1].when, reverse=True):
        groups.setdefault((first.commit, first.machine, first.python), []).append(name)
    largest = max(groups.values(), key=len, default=None)
    lines, previous = [], ()
    for (commit, *system), names in sorted(groups.items(), key=lambda item: item[1] is largest):
        label = ", ".join(f"`{name}`" for name in sorted(names))
        if names is largest:
            label = "The rest" if len(groups) > 1 else "All"
        changed = [part for part in system if part not in previous]
        lines.append(f"- {label}: {'; '.join((f'commit `{commit}`', *changed))}.\n")
        previous = tuple(system)
    if busy := [f"`{name}`" for name, first in firsts.items() if _was_busy(first)]:
        lines.append(f"- Started under load: {', '.join(busy)}.\n")
    return "".join(lines) or NO_RESULTS


def _was_busy(record: Recorded) -> bool:
    return float(record.load.split()[0]) > _MAX_IDLE_LOAD_PER_CORE * int(record.machine.split()[0])


def _comparison(benchmark: str, peer: str, names: Mapping[str, str]) -> Callable[[Results], str]:
    """Return a renderer for the rows whose ids `names` maps to short names."""

    def table(results: Results) -> str:
        rows = _rows(results, benchmark)
        lines = [
            (name, _value(row.measured, row.unit), _value(row.peer, row.unit), _ratio(row))
            for row_id, name in names.items()
            if (row := rows.get(row_id))
        ]
        return _table(("Measure", "fleettrio", peer, "Ratio"), lines)

    return table


def _paths(results: Results) -> str:
    rows = _rows(results, "latency")
    lines = []
    for row_id, local in rows.items():
        path = row_id.removeprefix("G14.here.")
        if remote := None if "." in path else rows.get(f"G14.{path}"):
            lines.append((path, _value(local.measured, "ms"), _value(remote.measured, "ms")))
    adapter = [row for row_id, row in rows.items() if row_id.startswith("latency.acp.")]
    costs = " and ".join(
        _value(row.measured, row.unit) if row.measured > 0 else "no measurable delay" for row in adapter
    )
    return _table(("Path", "Local", "Remote"), lines) + (f"\nThe ACP adapter adds {costs}.\n" if costs else "")


def _ssh(results: Results) -> str:
    names = {
        "ssh.round-trip": "Round trip, against direct",
        "ssh.files.to": "Attachment to the other host, against `scp`",
        "ssh.files.from": "Attachment from it, against `scp`",
        "ssh.memory.here": "Idle link, on the host that opens it",
        "ssh.memory.there": "Idle link, on the other host",
        "ssh.memory.used": "The same, after the transfers",
    }
    return _comparison("ssh", "Compared with", names)(results)


def _profile(results: Results) -> str:
    shares: dict[str, dict[str, float]] = {}
    for row in _rows(results, "profile").values():
        _, side, package = row.id.split(".")
        shares.setdefault(package, {})[side] = row.measured or 0.0
    packages = sorted(shares, key=lambda package: -sum(shares[package].values()))[:_PROFILED_PACKAGES]
    lines = [
        (side.capitalize(), *(f"{shares[name][side]:.0f}%" if side in shares[name] else "<1%" for name in packages))
        for side in ("sending", "receiving")
        if packages
    ]
    return _table(("Daemon", *(f"`{name}`" for name in packages)), lines)


def _others(results: Results) -> str:
    lines = []
    for benchmark, (row_id, name) in OTHERS.items():
        rows = _rows(results, benchmark)
        if row := rows.get(row_id):
            peer = "" if row.peer is None else f" ({row.peer_label}: {_value(row.peer)})"
            link = f"[{benchmark}](../benchmarks/results/{benchmark}.csv)"
            lines.append((link, f"{name}: {_value(row.measured, row.unit)}{peer}"))
    return _table(("Benchmark", "Example"), lines)


def _missed_goals(results: Results) -> str:
    lines = [
        (f"`{name}`", row.name, _ratio(row) if row.goal.endswith("×") else _value(row.measured, row.unit), _goal(row))
        for name in results
        for row in _rows(results, name).values()
        if row.goal and row.status != "met"
    ]
    return _table(("Benchmark", "Measure", "Result", "Goal"), lines)


TABLES: dict[str, Callable[[Results], str]] = {
    "tasks": _comparison("tasks", "Compared with", _TASKS),
    "commands": _comparison(
        "commands",
        "Empty Python",
        {
            "commands.hook.cpu": "Hook, CPU time",
            "commands.hook": "Hook",
            "commands.send": "`send`",
            "commands.reply": "`reply`",
            "commands.take": "`inbox --take`",
            "commands.send.git": "`send` in git",
            "commands.take.git": "`inbox --take` in git",
        },
    ),
    "views": _comparison(
        "commands",
        "`send`",
        {
            "commands.list.cpu": "`list`",
            "commands.list.many.cpu": "`list`, 200 agents",
            "commands.status.cpu": "`status`",
            "commands.show.cpu": "`show`",
            "commands.peek.cpu": "`peek`",
            "commands.overview.cpu": "Overview",
        },
    ),
    "repository": _comparison(
        "repository",
        "100 commits",
        {"repository.send": "Send", "repository.commit": "After a commit", "repository.first": "First send"},
    ),
    "growth": _comparison(
        "growth",
        "Usual input",
        {
            "growth.plan.cpu": "A chain of 50 steps, against 5",
            "growth.conflicts.cpu": "40 conflicting tasks, against 10",
            "growth.settlement": "A settlement with 20,000 files, against a task",
            "growth.next-night.cpu": "The next run after 2,000 commits, against 200",
            "growth.drop-list.cpu": "Dropping half of 1,000 steps, against 100",
            "growth.since.cpu": "`status --since` with 20,000 messages, against 2,000",
            "growth.search.cpu": "`history --search`, likewise",
        },
    ),
    "paths": _paths,
    "baseline": _comparison("baseline", "Baseline", _BASELINE),
    "encryption": _comparison("qos", "Unencrypted", {"qos.encryption": "Throughput, 1 KiB"}),
    "ssh": _ssh,
    "profile": _profile,
    "others": _others,
    "goals": _missed_goals,
    "environment": _environment,
}
"""Marker name → function that renders the Markdown for that marker."""


def _table(headers: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(cell.replace('|', '/') for cell in row)} |" for row in rows]
    if not lines:
        return NO_RESULTS
    return "\n".join((f"| {' | '.join(headers)} |", f"|{'---|' * len(headers)}", *lines, ""))


def _value(value: float | None, unit: str = "") -> str:
    return "–" if value is None else f"{format_value(value).replace(' ', ',')} {unit}".strip().replace(" %", "%")


def _ratio(row: Row) -> str:
    """Format fleettrio's figure divided by the peer's. For times, that is the inverse of the recorded ratio."""
    if row.ratio is None:
        return "–"
    spread = f" ±{format_spread(max(row.spread, 0.01))}" if row.spread else ""
    return f"{row.ratio if row.unit in MORE_IS_BETTER else 1 / row.ratio:.2f}×{spread}"


def _goal(row: Row) -> str:
    sign, bound, unit = row.goal.split()
    if unit == "×" and row.unit not in MORE_IS_BETTER:
        sign, bound = "≤", f"{1 / float(bound):.2g}"
    return f"{sign}{bound}{'' if unit == '×' else ' '}{unit}"
