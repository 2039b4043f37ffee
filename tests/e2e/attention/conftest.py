import pytest

from fleettrio.testing.fleet import Fleet
from tests.support.e2e.attention import manage
from tests.support.e2e.calls import take


@pytest.fixture
def fleet(broker, room):
    """Start a laptop that manages a box. Each writes its notifications to a file."""
    notify = """[notify]\ninterval_s = 3\ncommand = ["sh", "-c", 'echo "$0 $1" >> notified', "{what}", "{text}"]\n"""
    with Fleet(broker, "laptop", "box", more=f"[timers]\nbeat_s = 0.5\n{notify}", env=room.env) as hosts:
        manage(hosts, "laptop", "box")
        take(hosts["box"], None)  # the notice of the new grant
        yield hosts


@pytest.fixture
def laptop(fleet):
    return fleet["laptop"]


@pytest.fixture
def box(fleet):
    return fleet["box"]
