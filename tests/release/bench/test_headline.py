"""The default run from a built package, which has no checkout and here no extension."""

import os
import pathlib
import subprocess
import sys

import pytest

from fleettrio.bench.results import Row, read_results
from fleettrio.testing.hosts import clean_environment

ROOT = pathlib.Path(__file__).parents[3]
SMALL = """\
from unittest import mock
sizes = {"_LOCAL_MESSAGES": 128, "_TASKS": 20, "_ROUND_S": 0, "_WINDOW": 32, "_GROUP": 16}
mock.patch.multiple("fleettrio.bench.benchmarks.headline", **sizes).start()
"""
HIDE_PEERS = "import sys; sys.modules['pika'] = sys.modules['celery'] = None"


@pytest.fixture(scope="module")
def package(tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    folder = tmp_path_factory.mktemp("built")
    command = [sys.executable, "setup.py", "--quiet", "build_py", "--build-lib", str(folder)]
    subprocess.run(command, cwd=ROOT, env={**os.environ, "FLEETTRIO_EXTENSIONS": "no"}, check=True, capture_output=True)
    return folder


def headline(package: pathlib.Path, folder: pathlib.Path, prelude: str = "", **variables: str) -> dict[str, Row]:
    """Run one round, check that every row and note is printed, and return the rows by id."""
    program = f"{prelude}\n{SMALL}from fleettrio.__main__ import main; main()"
    env = {**clean_environment(), "PYTHONPATH": str(package), "FLEETTRIO_NO_EXTENSIONS": "", **variables}
    command = [sys.executable, "-c", program, "bench", "--rounds", "1", "--json", "run.json"]
    done = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    run = read_results(folder / "run.json")
    assert run.environment["commit"] == ""
    printed = "".join(done.stdout.lower().split())
    assert all("".join(text.lower().split()) in printed for row in run.results for text in (row.name, *row.notes))
    return {row.id: row for row in run.results}


def test_missing_broker_and_extension_are_explained(package: pathlib.Path, tmp_path: pathlib.Path) -> None:
    rows = headline(package, tmp_path, RABBITMQ_SBIN=str(tmp_path))
    assert [name for name, row in rows.items() if row.measured is None] == ["hop.baseline", "tasks.rate"]
    assert rows["tasks.rate"].notes == rows["hop.baseline"].notes
    assert "RABBITMQ_SBIN" in rows["hop.baseline"].notes[0]
    assert "compiler" in rows["send"].notes[0]
    assert rows["G11"].ratio is not None


def test_hop_and_tasks_are_measured_without_peers(package: pathlib.Path, tmp_path: pathlib.Path) -> None:
    rows = headline(package, tmp_path, HIDE_PEERS)
    for name, library in (("hop.baseline", "pika"), ("tasks.rate", "celery")):
        assert (rows[name].measured is None, rows[name].ratio) == (False, None)
        assert f"pip install {library}" in rows[name].notes[0]
