"""Result rows: ratios, goals, regression detection and formatting."""

import pathlib

import msgspec
import pytest

from fleettrio.bench.reporting.report import format_spread, format_value, print_goals, print_rows
from fleettrio.bench.results import (
    ResultsUnreadable,
    Row,
    Run,
    at_most,
    failed_row,
    ratio_at_least,
    read_results,
    regressions,
    row,
)
from fleettrio.bench.samples import Samples, interleaved


def make_row(ratio: float, **fields: object) -> Row:
    return msgspec.structs.replace(
        row("G1", "encode", "µs", Samples((1.0,)), Samples((ratio,)), peer_name="cbor2"), **fields
    )


def test_higher_ratio_is_better_for_every_unit() -> None:
    faster = row("G1", "encode", "µs", Samples((2.0, 2.0)), Samples((20.0, 22.0)), goal=ratio_at_least(10))
    more = row("G5", "hop", "msg/s", Samples((500.0,)), Samples((250.0,)), goal=ratio_at_least(3.5))
    assert (faster.ratio, faster.met, faster.status) == (10.5, True, "met")
    assert (more.ratio, more.met, more.status) == (2.0, False, "missed")


def test_goal_can_bound_the_measured_value() -> None:
    assert row("G7", "cpu", "µs", Samples((79.0,)), goal=at_most(80)).met
    assert row("G7", "cpu", "µs", Samples((81.0,)), goal=at_most(80)).status == "missed"


def test_suspect_row_does_not_evaluate_its_goal() -> None:
    found = row("G5", "hop", "msg/s", Samples((9.0,)), Samples((1.0,)), goal=ratio_at_least(1), suspect=True)
    assert (found.met, found.status) == (None, "suspect")


def test_failed_row_has_a_reason_and_no_value() -> None:
    found = failed_row("G5", "hop", "msg/s", "2 of 400 lost", goal=ratio_at_least(1))
    assert (found.measured, found.status, found.notes) == (None, "no result", ("2 of 400 lost",))


def test_only_a_ratio_below_tolerance_is_a_regression() -> None:
    earlier = [make_row(10.0)]
    assert regressions([make_row(8.1)], earlier) == []
    (message,) = regressions([make_row(7.9)], earlier)
    assert all(data in message for data in ("encode", "7.90", "cbor2", "8.00"))


def test_missing_ratio_is_a_regression_and_absent_rows_are_ignored() -> None:
    earlier = [make_row(10.0), make_row(3.0, id="G5")]
    (message,) = regressions([failed_row("G1", "encode", "µs", "the peer is missing")], earlier)
    assert all(data in message for data in ("encode", "8.00", "the peer is missing"))


def test_rows_are_compared_per_implementation() -> None:
    earlier = [make_row(10.0, implementation="compiled"), make_row(1.0, implementation="pure")]
    assert regressions([make_row(1.0, implementation="pure")], earlier) == []


def test_run_round_trips_through_json(tmp_path: pathlib.Path) -> None:
    run = Run(results=[make_row(10.0)], environment={"commit": "abc"})
    file = tmp_path / "out.json"
    file.write_bytes(msgspec.json.encode(run))
    assert read_results(file) == run
    (found,) = msgspec.json.decode(file.read_bytes())["results"]
    assert {"id", "measured", "peer", "ratio", "goal", "met"} <= found.keys()


@pytest.mark.parametrize("content", [b"", b"[]", b'{"results": 3}', b"\xff\xfe"])
def test_invalid_results_error_names_the_file(tmp_path: pathlib.Path, content: bytes) -> None:
    file = tmp_path / "out.json"
    file.write_bytes(content)
    with pytest.raises(ResultsUnreadable, match=r"out\.json"):
        read_results(file)
    with pytest.raises(ResultsUnreadable, match="missing"):
        read_results(tmp_path / "missing")


def test_tables_show_names_instead_of_ids_in_80_columns(capsys: pytest.CaptureFixture[str]) -> None:
    fields = {"title": "cost of N things", "at": {"things": 1000.0}, "goal": "≥ 3.5 ×", "peer_name": "aio-pika/uvloop"}
    rows = [
        make_row(10_000.0, implementation=name, met=met, notes=("a long note " * 12,), **fields)
        for name, met in (("compiled", True), ("pure", False))
    ]
    print_rows(rows)
    print_goals(rows)
    text = capsys.readouterr().out
    lines = text.splitlines()
    assert max(map(len, lines)) <= 80
    assert {"Cost of 1,000 things", "Cost of 1,000 things (pure Python)"} <= set(lines)
    assert "G1" not in text
    assert any(line.startswith("1 of 2") for line in lines)
    assert any(line.startswith("missed: cost of 1,000 things (pure Python)") for line in lines)


def test_table_has_no_column_without_content(capsys: pytest.CaptureFixture[str]) -> None:
    print_rows([row("a", "a", "ms", Samples((1.0,)), Samples((6.0,)), peer_name="pure Python")])
    heading, _, figures = capsys.readouterr().out.strip().splitlines()[:3]
    assert heading.split() == ["fleettrio", "compared", "with", "ratio"]
    assert figures.endswith("6.00 ×")


@pytest.mark.parametrize(
    ("values", "shown"), [((5.0,), "-"), ((100.0, 100.1, 100.2), "<1%"), ((9.0, 10.0, 11.0), "5%")]
)
def test_spread_is_never_shown_as_zero(values: tuple[float, ...], shown: str) -> None:
    assert format_spread(row("a", "a", "ms", Samples(values)).spread) == shown


def test_ratio_goal_without_a_peer_has_no_result() -> None:
    assert row("a", "a", "ms", Samples((1.0,)), goal=ratio_at_least(1)).status == "no result"


def test_values_have_three_digits_and_grouped_thousands() -> None:
    assert [format_value(value) for value in (4812.3, 41.25, 4.125, 0.4125, None)] == [
        "4 812",
        "41.2",
        "4.12",
        "0.412",
        "-",
    ]


def test_case_order_reverses_every_second_round() -> None:
    order: list[str] = []

    def case(name: str) -> float:
        order.append(name)
        return float(len(order))

    found = interleaved({name: lambda name=name: case(name) for name in "ab"}, 2)  # type: ignore[misc]
    assert order == ["a", "b", "b", "a"]
    assert found["a"].values == (1.0, 4.0)
