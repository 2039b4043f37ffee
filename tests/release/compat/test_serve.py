"""`serve` with a released daemon of its own."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import fleettrio
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import BOUND_S
from tests.support.e2e.calls import attach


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
