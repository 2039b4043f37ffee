"""The adapter's output waits for a full disk."""

import errno
import json
import os
import types

from fleettrio.acp import lines


def test_line_is_written_whole_and_once_after_the_disk_was_full(monkeypatch, capfd):
    rooms = [5, 0, 0, 1_000]

    def write(file, data):
        if room := rooms.pop(0):
            return os.write(file, data[:room])
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(lines, "os", types.SimpleNamespace(write=write))
    monkeypatch.setattr(lines, "FULL_DISK_POLL_S", 0)
    lines.emit("result", text="the answer")
    assert json.loads(capfd.readouterr().out) == {"type": "result", "text": "the answer"}
