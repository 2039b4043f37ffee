import errno
import fcntl
import os

import pytest

from fleettrio._util import files
from fleettrio._util.files import flush_to_disk
from tests.support.patching import patch_in_module

F_FULLFSYNC = 51


@pytest.fixture
def macos(monkeypatch):
    """Record flushes on a system that has `F_FULLFSYNC`. Set `macos["errno"]` to make that command fail."""
    state = {"calls": [], "errno": 0}

    def full_sync(handle, command):
        state["calls"].append(command)
        if state["errno"]:
            raise OSError(state["errno"], "failed")

    patch_in_module(monkeypatch, files, fcntl, F_FULLFSYNC=F_FULLFSYNC, fcntl=full_sync)
    patch_in_module(monkeypatch, files, os, fsync=lambda _: state["calls"].append("fsync"))
    return state


@pytest.mark.parametrize(("error", "calls"), [(0, [F_FULLFSYNC]), (errno.ENOTSUP, [F_FULLFSYNC, "fsync"])])
def test_full_flush_is_used_where_the_file_system_supports_it(macos, error, calls):
    macos["errno"] = error
    flush_to_disk(0)
    assert macos["calls"] == calls


def test_failed_full_flush_is_not_hidden_by_fsync(macos):
    macos["errno"] = errno.EIO
    with pytest.raises(OSError, match="failed"):
        flush_to_disk(0)
    assert macos["calls"] == [F_FULLFSYNC]
