"""Cancelled claims and the reasons for queued messages cross between the releases and the current code."""

import pytest

from fleettrio.core.model.topology import CONTROL
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.envelope import Kind
from tests.compat.releases import ReleasedFleet, restart_with
from tests.support.e2e.broker_admin import ExchangeTap
from tests.support.e2e.calls import claim_holders, wait_state, wait_status_text
from tests.support.e2e.workers import attach_fake_agent

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("released", "upgraded"),
    [("0.1", "alpha"), ("0.1", "beta"), ("0.2", "beta"), ("0.3", "beta")],
    indirect=["released"],
)
def test_claims_and_hold_reasons_between_releases(broker, released, current, upgraded):
    with (
        TmuxRoom() as room,
        ReleasedFleet(broker, "alpha", "beta", env={**room.env, "PYTHONPATH": str(released)}) as fleet,
    ):
        alpha, beta = fleet["alpha"], fleet["beta"]
        restart_with(fleet[upgraded], current)
        fleet.wait_heard()
        to_beta = ExchangeTap(fleet, CONTROL, "beta")

        beta.freeze()
        with alpha.popen("claim", "beta:abandoned") as claim:
            request, *_ = wait_until("the request is at the broker", lambda: to_beta.of_kind(Kind.RPC))
            claim.kill()
        wait_until("so is the cancel", lambda: to_beta.referring_to(request.msg_id, Kind.RPC))
        beta.thaw()
        fleet.wait_heard()
        alpha.ok("claim", "beta:kept")
        assert claim_holders(beta) == ["human@alpha"]

        agent = attach_fake_agent(room, beta, "worker")
        room.tmux("send-keys", "-t", agent.pane, "half a thought")
        msg_id = alpha.ok("send", "worker@beta", "hello", "--json").json()["messages"][0]["msg_id"]
        if upgraded == "beta":
            wait_status_text(alpha, msg_id, "not-ready")
        room.tmux("send-keys", "-t", agent.pane, "Enter")
        wait_state(alpha, msg_id, "injected")
