import fcntl
import os

from fleettrio.transports.child_process import ChildProcess


def test_unread_input_is_seen_where_a_writing_end_counts_nothing_as_on_macos(tmp_path, monkeypatch):
    ioctl = fcntl.ioctl
    monkeypatch.setattr(
        fcntl, "ioctl", lambda fd, *rest: fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_WRONLY or ioctl(fd, *rest)
    )
    child = ChildProcess([], env={}, cwd="", folder=tmp_path)
    os.mkfifo(tmp_path / "in")
    with open(tmp_path / "in", "r+b", buffering=0) as pipe:
        pipe.write(b"task\n")
        assert not child.has_read_input()
        pipe.read(5)
        assert child.has_read_input()
    assert not child.has_read_input()
