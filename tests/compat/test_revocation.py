"""A restored owner's revocation reaches hosts of release 0.2.0, which do not notice conflicting fleet files."""

import pytest

from tests.compat.releases import ReleasedFleet, restart_with
from tests.support.e2e.restored_owner import lose_revisions, wait_for_agreement

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("lost", [1, 2])
def test_a_released_host_gets_a_restored_owners_revocation(broker, release_0_2, current, lost):
    with ReleasedFleet(broker, "alpha", "beta", "gamma", env={"PYTHONPATH": str(release_0_2)}) as fleet:
        alpha, beta, gamma = fleet.hosts.values()
        restart_with(alpha, current)
        lose_revisions(alpha, [beta, gamma], lost)
        alpha.up()
        alpha.ok("host", "revoke", "gamma", "--yes")
        beta.up()
        wait_for_agreement("gamma", alpha, beta)
