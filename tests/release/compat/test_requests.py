"""Release 0.3.0 cuts a permission request at 16 KiB and approves it all the same. Either side now prevents that."""

import pytest

from fleettrio.errors import FAILED
from tests.compat.releases import mixed_fleet
from tests.support.e2e.calls import call
from tests.support.e2e.long_requests import CUT, WHOLE, acp_agent, ask, shows
from tests.support.e2e.steering import refusal


@pytest.fixture(scope="module")
def hosts(broker, release_0_3):
    with mixed_fleet(broker, release_0_3) as fleet:
        new, old = fleet["alpha"], fleet["beta"]
        new.ok("host", "grant", "beta", "--own")
        fleet.carry(old)
        fleet.wait_heard()
        yield new, old


def test_request_that_a_released_host_has_cut_needs_the_option(hosts, tmp_path):
    new, old = hosts
    with acp_agent(old, tmp_path, new) as agent:
        result, request, _ = ask(agent, new, WHOLE)
        assert refusal(new, "approve", agent=agent.address, request=request).reason == "request-incomplete"
        assert call(new, "peek", agent=agent.address).dialog.incomplete
        new.ok("approve", agent.address, "--incomplete")
        assert result()[0] == 0


def test_released_host_reads_a_long_request_whole_and_cannot_approve_a_cut_one(hosts, tmp_path):
    new, old = hosts
    with acp_agent(new, tmp_path, old) as agent:
        result, _, _ = ask(agent, old, WHOLE)
        assert shows(old.ok("peek", agent.address).text, WHOLE, "│ ")
        old.ok("approve", agent.address)
        assert result()[0] == 0
        result, request, _ = ask(agent, old, CUT)
        assert refusal(old, "approve", agent=agent.address, request=request).reason == "request-incomplete"
        old.ok("deny", agent.address, "--request", request)
        assert result()[0] == FAILED
