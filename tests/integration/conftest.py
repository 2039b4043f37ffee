"""Keep the repositories of the tests that use git the most in memory, which saves the cost of thousands of flushes."""

import tempfile
from pathlib import Path

import pytest

from tests.support.memory import MEMORY, uses_memory

IN_MEMORY = {
    "git": {"test_clone_kinds", "test_filtered_work", "test_handover", "test_likely_secrets"},
    "runs": {
        *("test_attempts", "test_branch_updates", "test_combined_history", "test_continuing", "test_decisions"),
        *("test_lost_work", "test_merged", "test_plan_file", "test_plans", "test_random_plans", "test_secrets"),
        *("test_settling", "test_stored_runs", "test_takeover", "test_usage", "test_verdicts", "test_verification"),
    },
    "teams": {"test_batches", "test_merging", "test_random_work", "test_removal", "test_repository", "test_workspace"},
}
"""The other modules stay on the disk, since some depend on its times, inode numbers or free space."""


@pytest.fixture
def tmp_path(request, tmp_path):
    """Set FLEETTRIO_TEST_DISK=1 to use pytest's own folder, which is kept after a failure."""
    is_listed = request.path.stem in IN_MEMORY.get(request.path.parent.name, ())
    if is_listed and uses_memory():
        with tempfile.TemporaryDirectory(prefix="ft-", dir=MEMORY) as folder:
            yield Path(folder).resolve()
    else:
        yield tmp_path
