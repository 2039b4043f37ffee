"""Whatever happens to a send, the sender's store has its text exactly as it was signed."""

import pytest

from fleettrio.daemon.store.queries import is_intact
from fleettrio.daemon.store.schema import SENT_TEXT
from fleettrio.wire.kinds import MESSAGE_KINDS
from tests.sim import host
from tests.sim.disk import new_disk
from tests.sim.pools import run_pool_seed
from tests.sim.run import run_seed

SENT = (
    "SELECT msg_id, kind, state, reason, outbox.header, body, leaf FROM outbox LEFT JOIN"
    " (SELECT msg_id AS id, gid AS holder, body FROM bus) ON id = msg_id AND holder IN (?, gid)"
)


@pytest.mark.release_variants
@pytest.mark.parametrize("run", [run_seed, run_pool_seed])
def test_every_sent_message_has_its_text(run, monkeypatch):
    disks = []
    monkeypatch.setattr(host, "new_disk", lambda created_at: disks.append(new_disk(created_at)) or disks[-1])
    for seed in range(4):
        run(seed)
    found = [row for disk in disks for row in disk.execute(SENT, (SENT_TEXT,)) if row[1] in MESSAGE_KINDS]
    assert len({row[2] for row in found}) > 2
    assert [row[:4] for row in found if not is_intact(*row[4:])] == []
