"""Attachments arrive whole, in order and without waste (`tests.sim.files.run`). `make sim` runs more seeds."""

from collections import Counter

from tests.sim.faults import FILE_FAULTS
from tests.sim.files.run import run_files

FILES = ("empty-file", "small-file", "large-file", "shared-file")
FAILURES = ("files-quota", "file-missing", "file-corrupt")
CASES = (*FILE_FAULTS, *FILES, *FAILURES, "failed-write", "store-failure", "awaited-reply", "trickle", "no-faults")


def test_guarantees_hold_for_attachments_under_every_kind_of_fault():
    runs = [run_files(seed) for seed in range(40)]
    assert [run for run in runs if run.violations] == []
    counts = sum((Counter(run.fault_counts) for run in runs), Counter())
    assert [case for case in CASES if not counts[case]] == []
    assert run_files(1) == runs[1]
