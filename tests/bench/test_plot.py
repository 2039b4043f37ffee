"""Charts of recorded results, and plotting errors."""

import importlib.util
import pathlib
import sys

import pytest

from fleettrio.bench.reporting.plot import Line, PlotError, charts, plot
from fleettrio.bench.reporting.recorded import newest, read_csv, write_csv
from fleettrio.bench.results import ResultsUnreadable, Row, failed_row
from fleettrio.cli.main import run

METADATA = {"commit": "abc1234", "machine": "2 × a processor", "load": "0.1 0.2 0.3"}


def make_row(id: str, measured: float, **fields: object) -> Row:  # noqa: A002 - matches the field name
    row = Row(id=id, title="hop", unit="msg/s", measured=measured, implementation="compiled")
    return Row(**{name: getattr(row, name) for name in Row.__struct_fields__} | fields)


def load_rows(scale: float = 1.0) -> list[Row]:
    return [
        make_row(
            f"curve.in-flight.{size}", scale * rate, peer=2 * rate, peer_name="pika", at={"in flight": float(size)}
        )
        for size, rate in ((64, 3000.0), (1, 100.0))
    ]


@pytest.fixture
def curve_csv(tmp_path: pathlib.Path) -> pathlib.Path:
    file = tmp_path / "curve.csv"
    latencies = [
        make_row("curve.in-flight.1.p50", 8.0, unit="ms", title="median", at={"in flight": 1.0}),
        make_row("curve.in-flight.64.p50", 21.0, unit="ms", title="median", at={"in flight": 64.0}),
        make_row("G7", 99.0, unit="µs"),
        failed_row("curve.in-flight.8", "hop", "msg/s", "the counts do not match", at={"in flight": 8.0}),
    ]
    write_csv(file, [*load_rows(0.5), *load_rows(), *latencies], METADATA)
    return file


def test_row_round_trips_through_csv(tmp_path: pathlib.Path) -> None:
    rows = [
        *load_rows(),
        make_row("G1", 0.4, met=False, suspect=True, goal="≥ 10 ×", ratio=9.0, lane="fast", fsync="FULL", spread=0.05),
        failed_row("G2", "decode", "µs", "why"),
    ]
    write_csv(tmp_path / "a.csv", rows, METADATA)
    found = read_csv(tmp_path / "a.csv")
    assert [one.row for one in found[:3]] == rows[:3]
    assert (found[3].row.id, found[3].row.measured, found[3].row.met) == ("G2", None, None)
    assert {(one.commit, one.machine, one.load) for one in found} == {tuple(METADATA.values())}


def test_chart_has_a_panel_per_unit_and_a_line_per_series(curve_csv: pathlib.Path) -> None:
    (chart,) = charts(read_csv(curve_csv))
    assert chart.file_name == "in-flight.png"
    assert chart.panels == {
        "msg/s": (
            Line("hop (compiled)", ((1.0, 100.0), (64.0, 3000.0))),
            Line("pika", ((1.0, 200.0), (64.0, 6000.0)), is_peer=True),
        ),
        "ms": (Line("median (compiled)", ((1.0, 8.0), (64.0, 21.0))),),
    }
    assert "abc1234" in chart.caption


def test_newest_result_wins(curve_csv: pathlib.Path) -> None:
    assert newest(read_csv(curve_csv))["curve.in-flight.64 compiled"].row.measured == 3000.0


def test_plot_writes_png_if_matplotlib_is_installed(curve_csv: pathlib.Path, tmp_path: pathlib.Path) -> None:
    if importlib.util.find_spec("matplotlib") is None:
        with pytest.raises(PlotError, match="matplotlib"):
            plot([curve_csv], tmp_path / "pictures")
        return
    (file,) = plot([curve_csv], tmp_path / "pictures")
    assert file == tmp_path / "pictures" / "in-flight.png"
    assert file.read_bytes().startswith(b"\x89PNG")


def test_missing_matplotlib_error_gives_install_command(
    curve_csv: pathlib.Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    for name in ("matplotlib", "matplotlib.figure"):
        monkeypatch.setitem(sys.modules, name, None)
    assert run(["bench", "plot", str(curve_csv)]) == 3
    assert "python -m pip install 'matplotlib>=3.9'" in capsys.readouterr().err


def test_results_at_one_size_cannot_be_plotted(tmp_path: pathlib.Path) -> None:
    file = tmp_path / "micro.csv"
    write_csv(file, [make_row("G1", 1.0)], METADATA)
    with pytest.raises(PlotError, match=r"micro\.csv"):
        plot([file], tmp_path)


@pytest.mark.parametrize("content", ["a,b\n1,2\n", "when,commit\nnow\n", "\xff"])
def test_invalid_csv_error_names_the_file(tmp_path: pathlib.Path, content: str) -> None:
    file = tmp_path / "other.csv"
    file.write_bytes(content.encode("latin-1"))
    with pytest.raises(ResultsUnreadable, match=r"other\.csv"):
        read_csv(file)
    with pytest.raises(ResultsUnreadable, match="missing"):
        read_csv(tmp_path / "missing.csv")


@pytest.mark.parametrize(
    ("arguments", "mentioned"),
    [
        (["hop", "some.csv"], {"CSV", "plot", "hop"}),
        (["micro", "--out", "here"], {"--out", "plot", "micro"}),
        (["plot", "--record"], {"plot", "CSV", "--out"}),
    ],
)
def test_incompatible_arguments_are_a_usage_error(
    arguments: list[str], mentioned: set[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["bench", *arguments]) == 2
    assert mentioned <= set(capsys.readouterr().err.replace(",", " ").split())
