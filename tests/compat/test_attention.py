"""A managed host of an earlier release is named as too old, and never counts as having nothing to report."""

import pytest

from fleettrio.errors import FAILED, UNKNOWN
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import ReleasedFleet, restart_with
from tests.support.e2e.attention import items
from tests.support.e2e.calls import attach, send

pytestmark = pytest.mark.slow


def test_released_host_is_named_and_nothing_is_done_there(broker, released, current):
    with ReleasedFleet(broker, "alpha", "beta", env={"PYTHONPATH": str(released)}) as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        restart_with(alpha, current)
        alpha.ok("host", "grant", "alpha", "manage:beta")
        attach(beta, "reader", seen_from=alpha)
        send(beta, "human@beta")
        wait_until("beta is too old", lambda: [item.reason for item in items(alpha, "unreached")] == ["unknown-kind"])
        assert alpha.cli("status", "--since", "1h").code == UNKNOWN
        assert alpha.cli("inbox", "--take", "--host", "beta").code == FAILED
        assert beta.status().waiting == 1
        assert "beta" in alpha.ok("history", "reader@beta").err
