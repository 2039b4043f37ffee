"""Fixtures for tests of the socket API and the commands, whose daemons run in the test's own process."""

import pytest

from tests.support.e2e.shared_fleets import shared_fleets_stay_intact  # noqa: F401 - a fixture
from tests.support.in_process import InProcessFleet, shared_process


@pytest.fixture(scope="module", autouse=True)
def _reset_logging():
    """Replace the fixture that resets logging after each test: these daemons log for as long as the module runs."""
    with shared_process():
        yield


@pytest.fixture(scope="module", autouse=True)
def _short_timers():
    """Shorten the delays that only save traffic or work. Otherwise each `attach`, for example, takes a second."""
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr("fleettrio.core.fleet.presence.DEBOUNCE_S", 0.0)
        patched.setattr("fleettrio.core.fleet.peers.ROSTER_JITTER_S", 0.1)
        patched.setattr("fleettrio.daemon.methods.messages.watch.CHECK_S", 0.1)
        patched.setattr("fleettrio.daemon.methods.messages.wait.CHECK_S", 0.1)
        yield


@pytest.fixture(scope="module")
def fleet():
    """Start alpha (the fleet owner) and beta. A test that stops either host must start it again."""
    with InProcessFleet("alpha", "beta") as fleet:
        yield fleet
