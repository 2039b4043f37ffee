"""Keep temporary files in memory, which saves the cost of thousands of flushes. No test can observe a flush."""

import os
import shutil
import tempfile
from pathlib import Path

import pytest

MEMORY = "/dev/shm"
MIN_FREE_BYTES = 4 * 2**30
_INTEGRATION = Path(__file__).parent.parent / "integration"
_INTEGRATION_IN_MEMORY = {
    "git": {"test_clone_kinds", "test_filtered_work", "test_handover", "test_likely_secrets"},
    "runs": {
        *("test_attempts", "test_branch_updates", "test_combined_history", "test_continuing", "test_decisions"),
        "test_event_pairs",
        *("test_lost_work", "test_merged", "test_plan_file", "test_plans", "test_random_plans", "test_secrets"),
        *("test_settling", "test_stored_runs", "test_takeover", "test_usage", "test_verdicts", "test_verification"),
    },
    "teams": {"test_batches", "test_merging", "test_random_work", "test_removal", "test_repository", "test_workspace"},
}
"""The other modules there stay on the disk, since some depend on its times, inode numbers or free space."""


def uses_memory():
    """Return whether to use the folder. In a container it is often small, and cannot hold programs."""
    if os.environ.get("FLEETTRIO_TEST_DISK") == "1":
        return False
    if not os.access(MEMORY, os.W_OK) or os.statvfs(MEMORY).f_flag & os.ST_NOEXEC:
        return False
    return shutil.disk_usage(MEMORY).free >= MIN_FREE_BYTES


@pytest.fixture(name="tmp_path")
def tmp_path_in_memory(request, tmp_path):
    """Replace `tmp_path` where this is imported. With FLEETTRIO_TEST_DISK=1, pytest keeps it after a failure."""
    is_listed = request.path.stem in _INTEGRATION_IN_MEMORY.get(request.path.parent.name, ())
    needs_disk = request.path.is_relative_to(_INTEGRATION) and not is_listed
    if needs_disk or not uses_memory():
        yield tmp_path
        return
    with tempfile.TemporaryDirectory(prefix="ft-", dir=MEMORY) as folder:
        yield Path(folder).resolve()
