"""Module-scoped fixtures for end-to-end tests: a private tmux server and a fleet of two hosts."""

from collections.abc import Iterator

import pytest

from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from tests.support.e2e.shared_fleets import shared_fleets_stay_intact  # noqa: F401 - a fixture


@pytest.fixture(scope="module")
def room() -> Iterator[TmuxRoom]:
    with TmuxRoom() as room:
        yield room


@pytest.fixture(scope="module")
def fleet(broker: BrokerNode, room: TmuxRoom) -> Iterator[Fleet]:
    """Start alpha (the fleet owner) and beta. A test that stops either host must start it again."""
    with Fleet(broker, "alpha", "beta", env=room.env) as fleet:
        yield fleet
