import pytest

from fleettrio.daemon.methods.attention import methods
from tests.support.e2e.attention import NOTIFYING, manage
from tests.support.e2e.calls import take
from tests.support.in_process import InProcessFleet


@pytest.fixture
def fleet(monkeypatch):
    """Start a laptop that manages a box. Each writes its notifications to a file."""
    monkeypatch.setattr(methods, "OVERVIEW_S", 10.0)  # or a slow box would be listed as silent
    monkeypatch.setattr(methods, "POLL_S", 0.5)
    monkeypatch.setattr(methods, "IDLE_POLL_S", 0.5)
    with InProcessFleet("laptop", "box", more=NOTIFYING) as hosts:
        manage(hosts, "laptop", "box")
        take(hosts["box"], None)  # the notice of the new grant
        yield hosts


@pytest.fixture
def laptop(fleet):
    return fleet["laptop"]


@pytest.fixture
def box(fleet):
    return fleet["box"]
