import contextlib

import pytest

from fleettrio.client.connection import CallFailed
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.acp import AcpAgent
from tests.support.e2e.calls import call, take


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


@pytest.fixture(scope="module")
def shared_agent(host, tmp_path_factory):
    """One agent for the tests that neither end its program nor read its history."""
    agent = AcpAgent(host, tmp_path_factory.mktemp("agent"), "sdk").started()
    yield agent
    call(host, "detach", name=agent.name, forget=True)
    wait_until("its processes end", lambda: not agent.processes())


@pytest.fixture
def agent(host, shared_agent):
    """The shared agent, without the decisions and the requests of earlier tests."""
    (shared_agent.folder / "decisions").unlink(missing_ok=True)
    take(host, None, 0)
    return shared_agent
