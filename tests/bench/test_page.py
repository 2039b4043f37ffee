"""The tables in `docs/performance.md` match the recorded results."""

import re
from pathlib import Path

import pytest

from fleettrio.bench import BENCHMARKS
from fleettrio.bench.reporting.recorded import write_csv
from fleettrio.bench.results import Row, at_most, failed_row, ratio_at_least, row
from fleettrio.bench.samples import Samples
from tests.bench.page import LINES, NO_RESULTS, PAGE, TABLES, draw, recorded, tables_on_page

FLAME_GRAPHS = PAGE.parent / "performance" / "flamegraphs"


@pytest.mark.parametrize("name", list(tables_on_page()))
def test_table_matches_recorded_results(name: str) -> None:
    assert tables_on_page()[name] == TABLES[name](recorded()), "run `make docs` to regenerate the table"


@pytest.mark.parametrize("side", ["sending", "receiving"])
def test_flame_graph_is_small_and_has_no_machine_paths(side: str) -> None:
    svg = (FLAME_GRAPHS / f"{side}.svg").read_text("utf-8")
    assert len(svg) < 100_000
    assert re.findall(r"[( ]/[^<)]*", svg) == []
    assert "(fleettrio/core/gateway.py:" in svg


def test_every_table_is_on_the_page() -> None:
    assert tables_on_page().keys() == TABLES.keys()


def record(folder: Path, name: str, *rows: Row, commit: str = "abc", load: str = "0.4 9.0 9.0") -> None:
    write_csv(folder / f"{name}.csv", rows, {"commit": commit, "load": load, "machine": "2 × a processor"})


def test_every_benchmark_has_a_place_on_the_page() -> None:
    assert BENCHMARKS.keys() == {"latency", *(line.benchmark for line in LINES)}
    known = {(name, one.row.id) for name, records in recorded().items() for one in records}
    assert [line for line in LINES if (line.benchmark, line.id) not in known] == []


def test_missing_results_are_marked(tmp_path: Path) -> None:
    page = tmp_path / "performance.md"
    page.write_text("Words.\n" + "".join(f"<!-- figures: {name} -->\nold\n<!-- end -->\n" for name in TABLES), "utf-8")
    draw(page, tmp_path)
    text = page.read_text("utf-8")
    assert text.startswith("Words.\n")
    assert text.count(NO_RESULTS) == len(TABLES)


def test_ratios_are_those_of_the_command_and_a_missed_goal_is_listed_once(tmp_path: Path) -> None:
    ours, peer = Samples((12.0, 15.0, 18.0)), Samples((5.0,) * 3)
    trip = row("latency.baseline", "title", "ms", ours, peer, peer_name="pika", goal=ratio_at_least(0.4))
    record(tmp_path, "latency", trip)
    record(
        tmp_path,
        "baseline",
        row("hop.baseline", "title", "msg/s", Samples((4e3,)), Samples((5e3,)), goal=ratio_at_least(0.75)),
        trip,
        failed_row("hop.baseline.large", "title", "msg/s", "why", goal=ratio_at_least(0.6)),
    )
    results = recorded(tmp_path)
    assert "| 4,000 msg/s | baseline: 5,000 msg/s | 0.800× |" in TABLES["baseline"](results)
    assert "| 15.0 ms | baseline: 5.00 ms | 0.333× ±10% |" in TABLES["baseline"](results)
    assert "| baseline | – |" in TABLES["ratios"](results)
    missed = re.findall(r"\| title \| (.*) \|", TABLES["goals"](results))
    assert missed == ["0.333× ±10% against pika | ≥ 0.4×", "– | ≥ 0.6×"]


def test_a_figure_is_not_rounded_to_the_goal_that_it_misses(tmp_path: Path) -> None:
    record(
        tmp_path,
        "runs",
        row("runs.task", "title", "s", Samples((1.0,)), Samples((0.24996,)), goal=ratio_at_least(0.25)),
        row("runs.memory", "title", "MiB", Samples((128.2,)), goal=at_most(128)),
    )
    for name in ("runs", "goals"):
        assert re.findall(r"0\.24996×|128\.2 MiB", TABLES[name](recorded(tmp_path))) == ["0.24996×", "128.2 MiB"]


def test_costs_of_the_acp_adapter_follow_the_delivery_paths(tmp_path):
    delay = row("latency.acp.delay", "title", "ms", Samples((2.0,)), goal=at_most(20))
    memory = row("latency.acp.memory", "title", "MiB", Samples((45.0,)), goal=at_most(40))
    record(tmp_path, "latency", delay, memory)
    assert "2.00 ms and 45.0 MiB" in TABLES["paths"](recorded(tmp_path))


def test_results_from_another_commit_or_a_busy_machine_are_named(tmp_path: Path) -> None:
    one = Row(id="a", title="a", unit="ms", measured=1.0)
    for name in ("hop", "local"):
        record(tmp_path, name, one)
    record(tmp_path, "relay", one, commit="def")
    record(tmp_path, "wire", one, load="17.3 1.0 1.0")
    lines = TABLES["environment"](recorded(tmp_path)).splitlines()
    assert [re.findall(r"`(\w+)`", line) for line in lines] == [["relay", "def"], ["abc"], ["wire"]]


def test_drawing_the_page_is_idempotent(tmp_path: Path) -> None:
    copy = tmp_path / "performance.md"
    copy.write_bytes(PAGE.read_bytes())
    draw(copy)
    assert copy.read_bytes() == PAGE.read_bytes()
