"""Two hosts and a worker, new for each test because these tests kill daemons."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from tests.faults.pair import Pair


@pytest.fixture
def pair(broker: BrokerNode) -> Iterator[Pair]:
    with TmuxRoom() as room, Fleet(broker, "alpha", "beta", env=room.env) as fleet:
        yield Pair(fleet, room)


@pytest.fixture
def report(capsys: pytest.CaptureFixture[str]) -> Callable[[str], None]:
    """Return a function that prints a measurement even if the test passes."""

    def write(figure: str) -> None:
        with capsys.disabled():
            print(f"\n  {figure}", end="", flush=True)

    return write
