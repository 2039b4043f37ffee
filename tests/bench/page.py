"""Generate the tables in `docs/performance.md` from `benchmarks/results`.

`make docs` replaces the text between each pair of markers. The rest of the page is edited directly.
"""

import functools
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from fleettrio.bench.reporting.recorded import Recorded, read_csv
from fleettrio.bench.reporting.report import format_spread, format_value
from fleettrio.bench.results import Row

ROOT = Path(__file__).parents[2]
PAGE, RESULTS = ROOT / "docs" / "performance.md", ROOT / "benchmarks" / "results"
_MARKED = re.compile(r"<!-- figures: ([a-z-]+) -->\n(.*?)<!-- end -->\n", re.DOTALL)
NO_RESULTS = "No results are recorded.\n"
_REFERENCE = "baseline"
"""The benchmark with the most rounds. Where another repeats one of its rows, this one decides the goal."""


class Line(NamedTuple):
    """A recorded row, with the page's words for what it measures and for what that is compared with."""

    benchmark: str
    id: str
    measure: str
    peer: str = ""


_RUNS = (
    Line("runs", "runs.task", "Time per task in a run of 40", "shell loop"),
    Line("runs", "runs.driver", "The same through a built-in driver, with a stand-in client", "shell loop"),
    Line("runs", "runs.chain", "Time per step in a chain of 40", "independent tasks"),
    Line("runs", "runs.growth", "Time per task in a run of 400", "run of 40"),
    Line("runs", "runs.boundary", "Time that the boundary adds to a task"),
    Line("runs", "runs.memory", "Peak memory of the runner"),
)
_HOSTS = (
    Line("baseline", "hop.baseline", "Throughput, 1 KiB", "baseline"),
    Line("baseline", "latency.baseline", "Round trip to a stream agent, 1 KiB each way", "baseline"),
)
_HOST_RATIOS = (
    Line("baseline", "hop.baseline.large", "Throughput, 256 KiB", "baseline"),
    Line("baseline", "hop.baseline.cpu", "CPU time per message", "baseline"),
    Line("baseline", "latency.baseline.pull", "Round trip to a pull agent", "baseline"),
    Line("baseline", "hop.inboxes", "Throughput to 100 active inboxes", "one inbox"),
    Line("hop", "G5", "Throughput", "plain pika, which does not encrypt, sign or store"),
    Line("curve", "curve.in-flight.1", "Throughput with one message in flight", "plain pika"),
    Line("wire", "wire.bytes", "Broker traffic per message", "plain pika"),
    Line("qos", "qos.encryption", "Throughput", "daemons patched not to encrypt"),
    Line("relay", "relay.rate", "Throughput between two regions", "one region"),
    Line("files", "files.rate", "Rate of an attachment of 200 MiB", "messages of 256 KiB"),
    Line("ssh", "ssh.round-trip", "Round trip through the ssh link of `connect`", "a direct connection"),
    Line("ssh", "ssh.files.to", "Rate of an attachment through that link, with a 100 ms round trip", "`scp`"),
    Line("tasks", "tasks.rate.default", "Rate of a batch of 3,000 tasks for four Python workers", "Celery"),
    Line("tasks", "tasks.call", "Time of a single call to those workers", "Celery"),
    Line("pool", "pool.cpu", "Sender's CPU time per task in a pool of 20", "a pool of 2"),
)
_COMMANDS = (
    Line("commands", "commands.send", "Time of `send`", "empty Python"),
    Line("commands", "commands.reply", "Time of `reply`", "empty Python"),
    Line("commands", "commands.take", "Time of `inbox --take`", "empty Python"),
    Line("commands", "commands.hook", "Time of a hook", "empty Python"),
    Line("commands", "commands.list.cpu", "CPU time of `list`, 20 busy agents", "`send`"),
    Line("commands", "commands.status.cpu", "CPU time of `status`, 20 busy agents", "`send`"),
    Line("repository", "repository.send", "Time of a socket send in a repository of 50,000 commits", "100 commits"),
    Line("repository", "repository.first", "Time of the first such send, which reads the history", "100 commits"),
)
_GROWTH = (
    Line("growth", "growth.plan.cpu", "A chain of 50 steps", "5 steps"),
    Line("growth", "growth.conflicts.cpu", "40 conflicting tasks", "10 tasks"),
    Line("growth", "growth.settlement", "A settlement with 20,000 files", "a task"),
    Line("growth", "growth.next-night.cpu", "The next run after 2,000 commits", "200 commits"),
    Line("growth", "growth.drop-list.cpu", "Dropping half of 1,000 steps", "100 steps"),
    Line("growth", "growth.since.cpu", "`status --since` with 20,000 messages", "2,000 messages"),
    Line("growth", "growth.search.cpu", "`history --search` with 20,000 messages", "2,000 messages"),
)
OTHERS = (
    Line("micro", "receive", "CPU time to decode, verify and decrypt a message, with Cython", "pure Python"),
    Line("local", "G11", "Time per message on one host", "plain SQLite"),
    Line("history", "history.search", "Time to search 100,000 messages"),
    Line("monitoring", "monitoring.scrape", "Time to scrape the metrics of 1,000 agents"),
    Line("scale", "G10", "Share of a core to track 200 hosts"),
    Line("memory", "memory.level", "A daemon's memory after 48,000 messages"),
    Line("ssh", "ssh.memory.there", "Memory of an idle ssh link, on the far host"),
    Line("spawn", "spawn.second", "Traffic of a second `spawn --from-here`, as a share of a 50 MiB repository"),
    Line("qos", "qos.uplink", "Slowest ping while a 2 Mbit/s uplink is flooded"),
    Line("failover", "failover", "Time until messages flow after a broker node is killed"),
    Line("bridge", "bridge.rate", "Throughput of the bridge, which needs no broker"),
)
LINES = (*_RUNS, *_HOSTS, *_HOST_RATIOS, *_COMMANDS, *_GROWTH, *OTHERS)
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
    return dict(_MARKED.findall(_text(PAGE)))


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


def _found(results: Results, lines: Iterable[Line]) -> list[tuple[Line, Row]]:
    return [(line, row) for line in lines if (row := _rows(results, line.benchmark).get(line.id))]


def _link(benchmark: str) -> str:
    return f"[{benchmark}](../benchmarks/results/{benchmark}.csv)"


def _figures(lines: Sequence[Line], results: Results) -> str:
    cells = [(line.measure, _measured(row), _peer(line, row), _ratio(row)) for line, row in _found(results, lines)]
    return _table(("Measure", "fleettrio", "Compared with", "Ratio"), cells)


def _peer(line: Line, row: Row) -> str:
    return f"{line.peer}: {_value(row.peer, row.unit)}" if line.peer else "–"


def _host_ratios(results: Results) -> str:
    cells = [
        (_link(line.benchmark), line.measure, line.peer, _ratio(row)) for line, row in _found(results, _HOST_RATIOS)
    ]
    return _table(("Benchmark", "Measure", "Compared with", "Ratio"), cells)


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
    return _table(("Path", "From the same host", "From another host"), lines) + (
        f"\nThe ACP adapter adds {costs} of memory.\n" if costs else ""
    )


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
    cells = []
    for line, row in _found(results, OTHERS):
        peer = f" ({_peer(line, row)})" if line.peer else ""
        cells.append((_link(line.benchmark), line.measure, _measured(row) + peer))
    return _table(("Benchmark", "Measure", "Result"), cells)


def _missed_goals(results: Results) -> str:
    reference = _rows(results, _REFERENCE)
    cells = [
        (f"`{name}`", row.name, _against_goal(row), _compact(row.goal))
        for name in results
        for row in _rows(results, name).values()
        if row.goal and row.status != "met" and (name == _REFERENCE or row.id not in reference)
    ]
    return _table(("Benchmark", "Measure", "Result", "Goal"), cells)


def _against_goal(row: Row) -> str:
    if not _bounds_ratio(row):
        return _measured(row)
    return f"{_ratio(row)} against {row.peer_label.removesuffix(':')}" if row.ratio else "–"


TABLES: dict[str, Callable[[Results], str]] = {
    "runs": functools.partial(_figures, _RUNS),
    "baseline": functools.partial(_figures, _HOSTS),
    "ratios": _host_ratios,
    "commands": functools.partial(_figures, _COMMANDS),
    "paths": _paths,
    "growth": functools.partial(_figures, _GROWTH),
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


def _compact(figure: str) -> str:
    return figure.strip().replace(" %", "%").replace(" ×", "×")


def _value(value: float | None, unit: str, missed_goal: str = "") -> str:
    """Format a figure as `fleettrio bench` does, with more digits if it would round to the goal that it misses."""
    if value is None:
        return "–"
    text = format_value(value).replace(" ", ",")
    if missed_goal:
        bound = float(missed_goal.split()[1])
        while float(text.replace(",", "")) == bound != value:
            text = f"{value:,.{len(text.partition('.')[2]) + 1}f}"
    return _compact(f"{text} {unit}")


def _bounds_ratio(row: Row) -> bool:
    return row.goal.endswith("×") and row.unit != "×"


def _measured(row: Row) -> str:
    return _value(row.measured, row.unit, row.goal if row.met is False and not _bounds_ratio(row) else "")


def _ratio(row: Row) -> str:
    ratio = _value(row.ratio, "×", row.goal if row.met is False and _bounds_ratio(row) else "")
    return f"{ratio} ±{format_spread(max(row.spread, 0.01))}" if row.ratio and row.spread else ratio
