"""The simulated store keeps everything in memory."""

import trio

from fleettrio.daemon.store.errors import damaged
from tests.sim.disk import SyncStore, new_disk


def test_an_incident_leaves_no_file(tmp_path, monkeypatch):
    async def report():
        SyncStore(new_disk(0), lambda: None, lambda _: None).health.on_error(damaged("a message is damaged"))

    monkeypatch.chdir(tmp_path)
    trio.run(report)
    assert [*tmp_path.iterdir()] == []
