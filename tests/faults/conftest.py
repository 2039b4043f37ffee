"""Fixtures for tests that inject faults."""

from collections.abc import Callable, Iterator

import pytest

from fleettrio.testing import flood, proxy
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from tests.faults.pair import Pair
from tests.support.e2e.shared_fleets import shared_fleets_stay_intact  # noqa: F401 - a fixture
from tests.support.memory import tmp_path_in_memory  # noqa: F401 - a fixture


@pytest.fixture(scope="module")
def pair(broker: BrokerNode) -> Iterator[Pair]:
    """Start two hosts and a worker. A test that kills a daemon must start it again."""
    with TmuxRoom() as room, Fleet(broker, "alpha", "beta", env=room.env) as fleet:
        yield Pair(fleet, room)


@pytest.fixture
def report(capsys: pytest.CaptureFixture[str]) -> Callable[[str], None]:
    """Return a function that prints a measurement even if the test passes."""

    def write(figure: str) -> None:
        with capsys.disabled():
            print(f"\n  {figure}", end="", flush=True)

    return write


@pytest.fixture
def coarse_floods(monkeypatch: pytest.MonkeyPatch) -> None:
    """Ping less often than the benchmark does, and forward throttled data in larger pieces."""
    monkeypatch.setattr(flood, "_PING_INTERVAL_S", 1.0)
    monkeypatch.setattr(proxy, "_TURN_S", 0.05)
