"""Recording replaces a benchmark's results, and results must cite a commit of the repository."""

import json
import pathlib
import subprocess
import sys
import types
from collections.abc import Iterator

import pytest

from fleettrio.bench import BENCHMARKS
from fleettrio.bench.context import Context
from fleettrio.bench.main import run_bench
from fleettrio.bench.reporting.recorded import read_csv, unknown_commits, write_csv
from fleettrio.bench.results import Row
from fleettrio.cli.main import run
from fleettrio.errors import FleetTrioError

ROW = Row(id="a", title="a", unit="ms", measured=1.0)


@pytest.fixture
def ids(monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path) -> list[str]:
    """Register the benchmarks `one` and `two`, which yield a row for each id in the list and fail at `fail`."""
    found: list[str] = []

    def measure(_context: Context) -> Iterator[Row]:
        for row_id in found:
            if row_id == "fail":
                raise FleetTrioError("it cannot run here")
            yield Row(id=row_id, title=row_id, unit="ms", measured=1.0)

    monkeypatch.setitem(sys.modules, "listed_benchmark", types.SimpleNamespace(measure=measure))
    for name in ("one", "two"):
        monkeypatch.setitem(BENCHMARKS, name, "listed_benchmark")
    monkeypatch.setattr("fleettrio.bench.main.results_folder", lambda: tmp_path)
    return found


def recorded_ids(file: pathlib.Path) -> list[str]:
    return [record.row.id for record in read_csv(file)]


def test_only_a_finished_benchmark_replaces_its_results(ids: list[str], tmp_path: pathlib.Path) -> None:
    for ids[:] in (["old"], ["new"]):
        run_bench(["one"], is_recorded=True)
    ids[:] = ["partial", "fail"]
    with pytest.raises(FleetTrioError):
        run_bench(["one"], is_recorded=True)
    assert recorded_ids(tmp_path / "one.csv") == ["new"]


def test_profile_does_not_replace_the_measurements(ids: list[str], tmp_path: pathlib.Path) -> None:
    for name, profile in (("rate", None), ("share", tmp_path)):
        ids[:] = [name]
        run_bench(["one"], is_recorded=True, profile=profile)
    assert [recorded_ids(tmp_path / name) for name in ("one.csv", "profile.csv")] == [["rate"], ["share"]]


def test_shared_row_is_reported_once_and_recorded_for_both(ids: list[str], tmp_path: pathlib.Path) -> None:
    ids.append("shared")
    run_bench(["one", "two"], is_recorded=True, json=tmp_path / "run.json")
    assert len(json.loads((tmp_path / "run.json").read_bytes())["results"]) == 1
    assert recorded_ids(tmp_path / "one.csv") == recorded_ids(tmp_path / "two.csv") == ["shared"]


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [([], (["headline"], 3)), (["--rounds", "7"], (["headline"], 7)), (["--record"], (list(BENCHMARKS), 7))],
)
def test_default_benchmarks_and_rounds(arguments: list[str], expected: object, monkeypatch: pytest.MonkeyPatch) -> None:
    calls = []
    monkeypatch.setattr("fleettrio.bench.main.run_bench", lambda names, rounds, **_: calls.append((names, rounds)))
    run(["bench", *arguments])
    assert calls == [expected]


def test_headline_cannot_be_recorded() -> None:
    assert run(["bench", "headline", "--record"]) == 2


def test_commit_outside_the_history_is_reported(tmp_path: pathlib.Path) -> None:
    def git(*arguments: str) -> str:
        command = ["git", "-c", "user.name=a", "-c", "user.email=a@example.org", *arguments]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True).stdout.strip()

    def commit(*options: str) -> str:
        git("commit", "--allow-empty", "--no-gpg-sign", *options)
        return git("rev-parse", "--short=10", "HEAD")

    folder = tmp_path / "benchmarks" / "results"
    folder.mkdir(parents=True)
    git("init")
    parent, rewritten, head = commit("-m", "1"), commit("-m", "2"), commit("--amend", "-m", "3")
    bad = {"absent": "2913d7cd59", "empty": "", "modified": f"{head}+", "rewritten": rewritten}
    for name, cited in {"parent": parent, "head": head, **bad}.items():
        write_csv(folder / f"{name}.csv", [ROW, ROW], {"commit": cited})
    assert [(file.stem, cited) for file, cited in unknown_commits(tmp_path)] == list(bad.items())
