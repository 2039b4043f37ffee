import contextlib

import pytest

from fleettrio.client.connection import CallFailed
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.acp import AcpAgent
from tests.support.e2e.calls import call


@pytest.fixture(scope="module")
def host():
    with Fleet(None, "alpha") as fleet:
        yield fleet["alpha"]


@pytest.fixture
def make(host, tmp_path):
    """Return a function that describes the test's ACP agent, which is removed afterwards."""
    agents = []

    def make(*features, command=None):
        agents.append(AcpAgent(host, tmp_path, *features, command=command))
        return agents[-1]

    yield make
    for agent in agents:
        with contextlib.suppress(CallFailed):
            call(host, "detach", name=agent.name, forget=True)
    wait_until("its processes end", lambda: not any(agent.processes() for agent in agents))
