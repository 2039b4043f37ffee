"""`fleettrio bench all --rounds 1`, with a case for each benchmark. Needs `make peers`.

The command exits with 0 even if a measurement fails. One round cannot judge speed, so only goals of size must be met.
"""

import subprocess

import pytest

from fleettrio.bench import BENCHMARKS
from fleettrio.bench.results import read_results
from fleettrio.testing.hosts import COMMAND
from tests.architecture.sources import ROOT


@pytest.mark.timing
@pytest.mark.parametrize("name", BENCHMARKS)
def test_every_row_has_a_result_and_sizes_meet_their_goals(name, tmp_path):
    file = tmp_path / "results.json"
    subprocess.run([*COMMAND, "bench", name, "--rounds", "1", "--json", file], cwd=ROOT, check=True)
    rows = read_results(file).results
    assert rows
    assert [row for row in rows if row.measured is None or (row.peer_name and not row.ratio)] == []
    assert [row for row in rows if row.status == "no result"] == []
    sizes = [row for row in rows if row.goal and (row.unit == "MiB" or row.id == "spawn.second")]
    assert [row for row in sizes if not row.met] == []
