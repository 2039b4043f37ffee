"""A command's reply that can be neither sent nor saved."""

import shutil

import pytest

from fleettrio.cli.messages import sending
from fleettrio.client.errors import DaemonMissing


def test_it_is_retried_until_the_hosts_folders_are_deleted(tmp_path, monkeypatch):
    for name, value in {"HOME": tmp_path, "MSG_ID": "0123abcd", "TOKEN": "token"}.items():
        monkeypatch.setenv(f"FLEETTRIO_{name}", str(value))
    monkeypatch.setattr(sending, "REPLY_RETRY_S", 0)
    folders = [tmp_path / name for name in ("run", "state")]
    for folder in folders:
        folder.mkdir()

    def connect():
        shutil.rmtree(folders.pop())
        raise DaemonMissing("down")

    with pytest.raises(DaemonMissing):
        sending.send_reply(connect, "0123abcd", b"text", "")
    assert folders == []
