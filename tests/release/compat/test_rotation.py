"""Released hosts follow a peer's key rotation: 0.1.0 by importing the fleet file, and 0.2.0 by itself."""

import pytest

from fleettrio.daemon.store.schema import backup_path
from fleettrio.errors import WAITING
from fleettrio.testing.steady_traffic import SteadyTraffic
from tests.compat.releases import ReleasedFleet, restart_with
from tests.support.e2e.rotation import wait_progress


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


@pytest.mark.parametrize("upgraded", ["alpha", "beta"])
def test_a_member_rotates_its_key_with_an_owner_of_another_release(broker, release_0_2, current, upgraded):
    with ReleasedFleet(broker, "alpha", "beta", env={"PYTHONPATH": str(release_0_2)}) as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        restart_with(fleet[upgraded], current)
        fleet.wait_heard()
        with SteadyTraffic(alpha, beta, "one") as there, SteadyTraffic(beta, alpha, "two") as back:
            assert beta.cli("host", "rotate").code in (0, WAITING)
            wait_progress(beta, state="overlap", generation=2)
            assert beta.cli("host", "rotate", "--retire").code in (0, WAITING)
            wait_progress(beta, state="idle", generation=2)
            there.wait_flowing()
            back.wait_flowing()
        assert (there.violations(), back.violations()) == ({}, {})
