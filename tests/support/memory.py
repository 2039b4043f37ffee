"""Keep temporary files in memory, which saves the cost of thousands of flushes. No test can observe a flush."""

import os
import shutil
import tempfile
from pathlib import Path

import pytest

MEMORY = "/dev/shm"
MIN_FREE_BYTES = 4 * 2**30


def uses_memory():
    """Return whether to use the folder. In a container it is often small, and cannot hold programs."""
    if os.environ.get("FLEETTRIO_TEST_DISK") == "1":
        return False
    if not os.access(MEMORY, os.W_OK) or os.statvfs(MEMORY).f_flag & os.ST_NOEXEC:
        return False
    return shutil.disk_usage(MEMORY).free >= MIN_FREE_BYTES


@pytest.fixture(name="tmp_path")
def tmp_path_in_memory(tmp_path):
    """Replace `tmp_path` where this is imported. With FLEETTRIO_TEST_DISK=1, pytest keeps it after a failure."""
    if not uses_memory():
        yield tmp_path
        return
    with tempfile.TemporaryDirectory(prefix="ft-", dir=MEMORY) as folder:
        yield Path(folder).resolve()
