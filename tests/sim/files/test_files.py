"""Attachments arrive whole, in order and without waste (`tests.sim.files.run`). `make sim` runs more seeds."""

import pytest

from tests.sim.files.run import run_files
from tests.sim.seeds import check_seeds


@pytest.mark.release_variants
@pytest.mark.parametrize("seeds", [3, 12])
def test_guarantees_hold_for_attachments_under_random_faults(seeds):
    runs = check_seeds(run_files, seeds)
    assert run_files(1) == runs[1]
