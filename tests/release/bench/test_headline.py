"""The default run from a built package, which has no checkout and here no extension."""

import os
import pathlib
import re
import subprocess
import sys

import pytest

from fleettrio.bench.results import Row, read_results
from fleettrio.testing.hosts import clean_environment
from tests.support.small_headline import small_headline

ROOT = pathlib.Path(__file__).parents[3]
BETWEEN_HOSTS = ["latency.baseline", "hop.baseline", "tasks.rate"]
HIDE_PEERS = "import sys; sys.modules['pika'] = sys.modules['celery'] = None"


@pytest.fixture(scope="module")
def package(tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    folder = tmp_path_factory.mktemp("built")
    command = [sys.executable, "setup.py", "--quiet", "build_py", "--build-lib", str(folder)]
    subprocess.run(command, cwd=ROOT, env={**os.environ, "FLEETTRIO_EXTENSIONS": "no"}, check=True, capture_output=True)
    return folder


def headline(package: pathlib.Path, folder: pathlib.Path, prelude: str = "", **variables: str) -> dict[str, Row]:
    """Run one round, check that every row and note and no goal is printed, and return the rows by id."""
    env = {**clean_environment(), "PYTHONPATH": str(package), "FLEETTRIO_NO_EXTENSIONS": "", **variables}
    command = small_headline("--json", "run.json", prelude=prelude)
    done = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    run = read_results(folder / "run.json")
    assert run.environment["commit"] == ""
    printed = "".join(done.stdout.lower().split())
    assert all("".join(text.lower().split()) in printed for row in run.results for text in (row.name, *row.notes))
    assert not any(row.goal for row in run.results)
    assert not re.search(r"\b(goal|met|missed)\b", done.stdout)
    return {row.id: row for row in run.results}


def test_missing_broker_and_extension_are_explained(package: pathlib.Path, tmp_path: pathlib.Path) -> None:
    rows = headline(package, tmp_path, RABBITMQ_SBIN=str(tmp_path))
    assert [name for name, row in rows.items() if row.measured is None] == BETWEEN_HOSTS
    assert rows["tasks.rate"].notes == rows["hop.baseline"].notes
    assert "RABBITMQ_SBIN" in rows["hop.baseline"].notes[0]
    assert "compiler" in rows["send"].notes[0]
    assert rows["G11"].ratio is not None


def test_every_row_has_a_result_without_peers(package: pathlib.Path, tmp_path: pathlib.Path) -> None:
    rows = headline(package, tmp_path, HIDE_PEERS)
    assert all(row.measured and not row.status for row in rows.values())
    assert [(rows[name].peer_name, rows[name].ratio) for name in BETWEEN_HOSTS] == [("", None)] * 3


def test_installed_peer_is_compared(package: pathlib.Path, tmp_path: pathlib.Path) -> None:
    rows = headline(package, tmp_path)
    assert all(rows[name].ratio and rows[name].peer_name == "baseline" for name in BETWEEN_HOSTS[:2])
