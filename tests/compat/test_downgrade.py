"""Going back to a release with the pre-migration copy of the store delivers nothing twice."""

import pytest

from fleettrio.daemon.store.schema import backup_path
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import BODY, SCHEMAS, installed
from tests.support.e2e.calls import attach, send, take_ids, wait_state
from tests.support.e2e.workers import attach_fake_agent

HOUR_MS = 3_600_000


def run(host, installation, hours):
    host.env |= {"PYTHONPATH": str(installation), "FLEETTRIO_CLOCK_OFFSET_MS": str(hours * HOUR_MS)}
    host.up()


@pytest.mark.release
@pytest.mark.parametrize(
    ("release", "way"),
    [
        ("0.6", "rename"),
        ("0.1", "rename a copy that 0.2.0 wrote"),
        ("0.1", "restore after a crash"),
        ("0.1", "rename"),
        ("0.3", "rename"),
    ],
)
def test_downgrade_repeats_no_task_and_no_scheduled_send(current, release, way):
    older = installed(release)
    upgrade = installed("0.2") if "0.2.0" in way else current
    with TmuxRoom() as room, Fleet(None, "solo", env={**room.env, "PYTHONPATH": str(older)}) as fleet:
        host = fleet["solo"]
        worker, reader = attach_fake_agent(room, host, "worker"), attach(host, "reader")
        host.ok("pause", "worker")
        tasks = [send(host, "worker", body).msg_id for body in (b"first task", b"second task")]
        early, late = (send(host, "reader", BODY, after_s=after_s).msg_id for after_s in (1_800, 5_400))
        host.stop()

        run(host, upgrade, hours=1)
        host.ok("resume", "worker")
        for task in tasks:
            wait_state(host, task, "injected")
        assert take_ids(host, reader) == [early]
        if upgrade != current:
            host.stop()
            run(host, current, hours=1)

        copy = backup_path(host.paths.store, SCHEMAS[release])
        if "restore" in way:
            host.kill()
            host.ok("restore", str(copy))
        else:
            host.stop()
            copy.replace(host.paths.store)
        run(host, older, hours=2)
        host.ok("resume", "worker")
        send(host, "worker", "third task")
        wait_until("a new task is injected", lambda: any("third task" in turn for turn in worker.turns()))

        assert len(worker.turns()) == 3
        for task in tasks:
            wait_state(host, task, "unconfirmed")
        is_doubted = "restore" in way or release != "0.1"  # which detects an older copy itself, when it starts
        assert take_ids(host, reader, 0) == ([] if is_doubted else [late])
