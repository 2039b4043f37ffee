"""Attachments arrive whole, in order and without waste (`tests.sim.files.run`). `make sim` runs more seeds."""

from tests.sim.files.run import run_files
from tests.sim.seeds import check_seeds


def test_guarantees_hold_for_attachments_under_random_faults():
    runs = check_seeds(run_files, 12)
    assert run_files(1) == runs[1]
