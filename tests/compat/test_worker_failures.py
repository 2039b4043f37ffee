"""A released host learns that its task has failed at a worker on a current one."""

import pytest

import fleettrio
from fleettrio.errors import FAILED
from fleettrio.testing.waiting import BOUND_S
from tests.compat.releases import ReleasedFleet, restart_with
from tests.support.e2e.calls import attach
from tests.support.e2e.following import acknowledged_task

pytestmark = pytest.mark.slow


def test_a_released_sender_exits_with_3_or_else_the_worker_is_warned(broker, released, current):
    with ReleasedFleet(broker, "alpha", "beta", env={"PYTHONPATH": str(released)}) as fleet:
        new, old = fleet
        restart_with(new, current)
        token = attach(new, "fails", seen_from=old)
        sender = old.popen("send", "fails@alpha", "job", "--wait")
        with fleettrio.connect(home=new.env["FLEETTRIO_HOME"], token=token) as client:
            client.receive(BOUND_S).fail("ENOSPC")
        assert b"ENOSPC" in b"".join(sender.communicate(timeout=BOUND_S))
        assert sender.returncode == FAILED

        task, token = acknowledged_task(old, new)
        assert new.ok("reply", task, "--failed", "ENOSPC", "--json", token=token).json()["warnings"]
        assert not old.status().refused
