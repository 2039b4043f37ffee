"""The far end starts its host's daemon, and ends the link only if that fails."""

import subprocess

import pytest
import trio

from fleettrio.client.errors import ConnectionLost
from fleettrio.config.paths import resolve_paths
from fleettrio.errors import FAILED, NO_BROKER
from fleettrio.ssh import far_end

LOST = ConnectionLost.exit_code


@pytest.fixture
def paths(tmp_path, monkeypatch):
    monkeypatch.setattr(far_end, "_WATCH_S", 0)
    paths = resolve_paths({"FLEETTRIO_HOME": str(tmp_path)})
    for file in (paths.fleet_file, paths.down_marker):
        file.parent.mkdir(parents=True, exist_ok=True)
    paths.fleet_file.touch()
    return paths


@pytest.mark.parametrize("codes", [[FAILED], [0, NO_BROKER, FAILED], [LOST, LOST], [LOST, 0, LOST, FAILED]])
async def test_link_ends_only_if_the_daemon_does_not_start(paths, monkeypatch, codes):
    results = [subprocess.CompletedProcess([], code, stderr=b"why") for code in codes]
    monkeypatch.setattr(far_end, "_start_daemon", lambda: results.pop(0))
    with trio.fail_after(30):
        assert "why" in await far_end._keep_daemon(paths)
    assert results == []


async def test_daemon_that_is_stopped_while_it_starts_stays_stopped(paths, monkeypatch, autojump_clock):
    starts = []

    def start_daemon():
        starts.append(LOST)
        paths.down_marker.touch()
        return subprocess.CompletedProcess([], LOST, stderr=b"")

    async def run_sync(function, **_):
        return function()

    monkeypatch.setattr(far_end, "_WATCH_S", 1)
    monkeypatch.setattr(far_end, "_start_daemon", start_daemon)
    monkeypatch.setattr(trio.to_thread, "run_sync", run_sync)
    with trio.move_on_after(10) as scope:
        await far_end._keep_daemon(paths)
    assert (scope.cancelled_caught, starts) == (True, [LOST])
