"""Workers on a released host take part in a pool."""

import pytest

from tests.compat.releases import ReleasedFleet, before_0_3, restart_with
from tests.support.e2e.calls import attach, call, send, take, wait_state

pytestmark = pytest.mark.slow


@before_0_3
def test_workers_on_a_released_host_serve_a_pool(broker, released, current):
    with ReleasedFleet(broker, "alpha", "beta", env={"PYTHONPATH": str(released)}) as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        restart_with(alpha, current)
        fleet.wait_heard()
        lead = attach(alpha, "lead")
        attach(beta, "stopped", role="worker", seen_from=alpha)
        worker = attach(beta, "running", role="worker", seen_from=alpha)
        assert alpha.cli("send", "role:worker", "--any", "--budget", "60", "task").code == 3
        tasks = [send(alpha, "role:worker", f"task {number}", token=lead, any=True) for number in range(3)]
        for _ in tasks:  # the last one is withdrawn from the client that never fetches it
            (task,) = take(beta, worker)
            call(beta, "reply", worker, re=task.msg_id, body=b"done: " + task.body)
        assert {wait_state(alpha, task.msg_id, "answered").recipient for task in tasks} == {"running@beta"}
