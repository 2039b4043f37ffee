"""The pid lock."""

import os
import threading

import pytest

from fleettrio._util.locks import lock_holder, lock_path, take_lock


def test_lock_excludes_others_and_names_its_holder_until_it_is_released(tmp_path):
    path = tmp_path / "run"
    lock_path(path).write_text("123456789012\n")
    with take_lock(path):
        with pytest.raises(BlockingIOError):
            take_lock(path)
        assert lock_holder(path) == os.getpid()
    assert lock_holder(path) is None


def test_waiting_taker_gets_the_lock_when_it_is_released(tmp_path):
    path = tmp_path / "run"
    threading.Timer(0.1, take_lock(path).__exit__, (None, None, None)).start()
    with take_lock(path, wait_s=60):
        assert lock_holder(path) == os.getpid()
