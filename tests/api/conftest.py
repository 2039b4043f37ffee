"""Fixtures for tests of the socket API and the commands, whose daemons run in the test's own process."""

import pytest

from tests.support.e2e.shared_fleets import shared_fleets_stay_intact  # noqa: F401 - a fixture
from tests.support.in_process import InProcessFleet, shared_process


@pytest.fixture(scope="module", autouse=True)
def _reset_logging():
    """Replace the fixture that resets logging after each test: these daemons log for as long as the module runs."""
    with shared_process():
        yield


@pytest.fixture
def prompt_presence(monkeypatch):
    """Announce agents at once. Otherwise each `attach` waits a second until the other hosts list its agent."""
    monkeypatch.setattr("fleettrio.core.fleet.presence.DEBOUNCE_S", 0.05)


@pytest.fixture(scope="module")
def fleet():
    """Start alpha (the fleet owner) and beta. A test that stops either host must start it again."""
    with InProcessFleet("alpha", "beta") as fleet:
        yield fleet
