"""`serve` with a released sender, and with a released daemon of its own."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import fleettrio
from fleettrio.errors import FAILED
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import BOUND_S
from tests.compat.releases import ReleasedFleet, restart_with
from tests.support.e2e.calls import attach

pytestmark = pytest.mark.slow


def test_worker_serves_a_released_host(broker, released, current):
    with ReleasedFleet(broker, "alpha", "beta", env={"PYTHONPATH": str(released)}) as fleet:
        new, old = fleet
        restart_with(new, current)
        token = attach(new, "halves", role="worker", seen_from=old)
        with ThreadPoolExecutor(1) as pool, fleettrio.connect(home=new.env["FLEETTRIO_HOME"], token=token) as client:
            pool.submit(client.serve, lambda task: str(int(task.text) // 2), prefetch=8)
            senders = [old.popen("send", "halves@alpha", body, "--wait") for body in ("2", "4", "six")]
            printed = [b"".join(sender.communicate(timeout=BOUND_S)) for sender in senders]
            assert [sender.returncode for sender in senders] == [0, 0, FAILED]
            assert b"ValueError" in printed[2]
            assert "43210" in old.ok("send", "halves@alpha", "86420", "--wait").text
        assert not old.status().refused


@pytest.mark.parametrize("released", ["0.3"], indirect=True)
def test_released_daemon_refuses_a_worker_and_still_runs_a_batch(released):
    with Fleet(None, "alpha", env={"PYTHONPATH": str(released)}) as fleet:
        home, tokens = fleet["alpha"].env["FLEETTRIO_HOME"], [attach(fleet["alpha"], name) for name in ("lead", "echo")]
        with (
            ThreadPoolExecutor(1) as pool,
            fleettrio.connect(home=home, token=tokens[0]) as lead,
            fleettrio.connect(home=home, token=tokens[1]) as echo,
        ):
            with pytest.raises(fleettrio.CallFailed) as raised:
                echo.serve(str)
            assert raised.value.reason == "no-such-method"
            pool.submit(lambda: [message.reply(message.text) for message in echo.inbox()])
            bodies = [f"task {number}" for number in range(70)]
            assert [reply.text for reply in lead.map("echo", bodies, timeout_s=BOUND_S)] == bodies
            assert lead.receive(0) is None
