"""A host of the released version follows a peer's key rotation by importing the fleet file."""

import pytest

from fleettrio.errors import WAITING
from fleettrio.store.schema import backup_path
from fleettrio.testing.steady_traffic import SteadyTraffic
from tests.compat.releases import ReleasedFleet, restart_with
from tests.e2e.admin.test_rotate import wait_progress

pytestmark = pytest.mark.slow


def test_a_released_peer_imports_the_new_key_by_hand(broker, release_0_1, current):
    with ReleasedFleet(broker, "alpha", "beta", env={"PYTHONPATH": str(release_0_1)}) as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        restart_with(alpha, current)
        fleet.wait_heard()
        with SteadyTraffic(alpha, beta, "one") as there, SteadyTraffic(beta, alpha, "two") as back:
            waiting = alpha.cli("host", "rotate", "--json")
            assert (waiting.code, waiting.json()["waiting_for"]) == (WAITING, ["beta"])
            fleet.carry(beta)
            wait_progress(alpha, state="overlap", generation=2)
            there.wait_flowing()
            assert alpha.ok("host", "rotate", "--retire", "--json").json()["state"] == "idle"
            fleet.carry(beta)
            there.wait_flowing()
            back.wait_flowing()
        assert (there.violations(), back.violations()) == ({}, {})

        alpha.stop()
        backup_path(alpha.paths.store, 6).replace(alpha.paths.store)  # the documented way to downgrade
        alpha.env["PYTHONPATH"] = str(release_0_1)
        alpha.up()
        alpha.ok("ping", "beta")
