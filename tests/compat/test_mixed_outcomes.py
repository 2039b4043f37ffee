"""Cancelled claims and the reasons for queued messages cross between the latest release and the current code."""

import pytest

from fleettrio.core.model.topology import CONTROL
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.envelope import Kind
from tests.compat.releases import mixed_fleet
from tests.support.e2e.broker_admin import ExchangeTap
from tests.support.e2e.calls import claim_holders, send, wait_state, wait_status_text
from tests.support.e2e.workers import attach_fake_agent


@pytest.mark.release_variants
@pytest.mark.parametrize("upgraded", ["alpha", "beta"])
def test_claims_and_hold_reasons_between_releases(broker, released, upgraded):
    with TmuxRoom() as room, mixed_fleet(broker, released, upgraded=upgraded, env=room.env) as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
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
        msg_id = send(alpha, "worker@beta").msg_id
        wait_status_text(alpha, msg_id, "not-ready")
        room.tmux("send-keys", "-t", agent.pane, "Enter")
        wait_state(alpha, msg_id, "injected")
