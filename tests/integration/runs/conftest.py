"""Keep the files of the tests of the runner's decisions in memory, which saves the cost of thousands of flushes."""

import os
import shutil
import tempfile
from pathlib import Path

import pytest

MEMORY = "/dev/shm"
MIN_FREE_BYTES = 4 * 2**30
IN_MEMORY = {
    *("test_attempts", "test_branch_updates", "test_decisions", "test_plans", "test_random_plans"),
    *("test_settling", "test_takeover", "test_usage", "test_verdicts", "test_verification"),
}
"""The other modules stay on the disk, since some depend on its times, inode numbers or free space."""


def has_memory():
    """Return whether the folder is usable. In a container it is often small, and cannot hold programs."""
    if not os.access(MEMORY, os.W_OK) or os.statvfs(MEMORY).f_flag & os.ST_NOEXEC:
        return False
    return shutil.disk_usage(MEMORY).free >= MIN_FREE_BYTES


@pytest.fixture
def tmp_path(request, tmp_path):
    """Set FLEETTRIO_TEST_DISK=1 to use pytest's own folder, which is kept after a failure."""
    if request.path.stem in IN_MEMORY and os.environ.get("FLEETTRIO_TEST_DISK") != "1" and has_memory():
        with tempfile.TemporaryDirectory(prefix="ft-", dir=MEMORY) as folder:
            yield Path(folder).resolve()
    else:
        yield tmp_path
