"""The far end starts its host's daemon, and ends the link only if that fails."""

import subprocess

import pytest
import trio

from fleettrio.client.errors import ConnectionLost
from fleettrio.config.paths import resolve_paths
from fleettrio.errors import FAILED, NO_BROKER
from fleettrio.ssh import far_end


@pytest.mark.parametrize(
    ("code", "is_fatal"), [(0, False), (NO_BROKER, False), (ConnectionLost.exit_code, False), (FAILED, True)]
)
async def test_link_ends_only_if_the_daemon_did_not_start(tmp_path, monkeypatch, code, is_fatal):
    paths = resolve_paths({"FLEETTRIO_HOME": str(tmp_path)})
    paths.fleet_file.parent.mkdir(parents=True, exist_ok=True)
    paths.fleet_file.touch()
    starts = []

    def start_daemon():
        starts.append(code)
        return subprocess.CompletedProcess([], code if len(starts) == 1 else FAILED, stderr=b"")

    monkeypatch.setattr(far_end, "_start_daemon", start_daemon)
    monkeypatch.setattr(far_end, "_WATCH_S", 0)
    with trio.fail_after(30):
        assert await far_end._keep_daemon(paths)
    assert len(starts) == (1 if is_fatal else 2)
