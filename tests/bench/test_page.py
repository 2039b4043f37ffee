"""The tables in `docs/performance.md` match the recorded results."""

from __future__ import annotations

import re
from pathlib import Path

import msgspec
import pytest

from fleettrio.bench.recorded import append_csv
from fleettrio.bench.results import Row, failed_row
from tests.bench.page import IDLE_NOTE, NO_RESULTS, PAGE, TABLES, draw, recorded, tables_on_page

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


def test_tables_show_newest_results_and_mark_missing_ones(tmp_path: Path) -> None:
    page, results = tmp_path / "performance.md", tmp_path / "results"
    results.mkdir()
    markers = "".join(f"<!-- figures: {name} -->\nold\n<!-- end -->\n" for name in ("goals", "throughput", "scale"))
    page.write_text(f"Words.\n\n{markers}", "utf-8")
    rows = [
        Row(id="G7", title="CPU", unit="µs", measured=measured, implementation="compiled", goal="≤ 80 µs", met=is_met)
        for measured, is_met in ((210.0, False), (79.0, True))
    ]
    append_csv(results / "hop.csv", [*rows, failed_row("G5", "hop", "msg/s", "why", implementation="pure")], {})
    draw(page, results)
    text = page.read_text("utf-8")
    assert text.startswith("Words.\n\n")
    assert "| G7 | CPU | 79.0 µs | ≤ 80 µs: met |" in text
    assert "210" not in text
    assert "1 of 14" in text
    assert f"<!-- figures: scale -->\n{NO_RESULTS}<!-- end -->" in text


def test_curve_table_has_one_line_per_point(tmp_path: Path) -> None:
    page, results = tmp_path / "performance.md", tmp_path / "results"
    results.mkdir()
    page.write_text("<!-- figures: curves -->\n<!-- end -->\n", "utf-8")
    rate = Row(id="curve.body.1024", title="hop", unit="msg/s", measured=3_100.0, at={"body": 1024.0})
    rate = msgspec.structs.replace(rate, implementation="compiled", peer=4_000.0, peer_name="pika")
    median = msgspec.structs.replace(rate, id="curve.body.1024.p50", unit="ms", measured=40.0, peer=None)
    append_csv(results / "curve.csv", [rate, median], {})
    draw(page, results)
    assert "| body bytes: 1 024 | 3 100 msg/s | – | pika 4 000 msg/s | 40.0 ms | – |" in page.read_text("utf-8")


@pytest.mark.parametrize(
    ("load", "expected"), [("0.4 9.0 9.0", IDLE_NOTE), ("17.3 1.0 1.0", "17.3")], ids=["idle", "busy"]
)
def test_page_reports_machine_load(tmp_path: Path, load: str, expected: str) -> None:
    row = Row(id="G7", title="CPU", unit="µs", measured=79.0)
    append_csv(tmp_path / "hop.csv", [row], {"load": load, "machine": "2 × a processor"})
    assert expected in TABLES["load"](recorded(tmp_path))


def test_drawing_the_page_is_idempotent(tmp_path: Path) -> None:
    copy = tmp_path / "performance.md"
    copy.write_bytes(PAGE.read_bytes())
    draw(copy)
    assert copy.read_bytes() == PAGE.read_bytes()


def test_profile_table_omits_packages_of_earlier_profiles() -> None:
    records = [
        msgspec.structs.replace(
            recorded()[0], when=when, row=Row(id=f"profile.sending.{package}", title="", unit="%", measured=50.0)
        )
        for when, package in (("2026-01-01T00:00Z", "removed"), ("2026-01-02T00:00Z", "store"))
    ]
    table = TABLES["profile"](records)
    assert "`store`" in table
    assert "`removed`" not in table
