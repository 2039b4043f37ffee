import pytest

from fleettrio.testing.fleet import Fleet
from tests.support.e2e.attention import NOTIFYING, manage
from tests.support.e2e.calls import take


@pytest.fixture
def fleet(broker, room):
    """Start a laptop that manages a box. Each writes its notifications to a file."""
    with Fleet(broker, "laptop", "box", more=NOTIFYING, env=room.env) as hosts:
        manage(hosts, "laptop", "box")
        take(hosts["box"], None)  # the notice of the new grant
        yield hosts


@pytest.fixture
def laptop(fleet):
    return fleet["laptop"]


@pytest.fixture
def box(fleet):
    return fleet["box"]
