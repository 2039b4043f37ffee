"""A restored owner's revocation reaches hosts of release 0.2.0, which do not notice conflicting fleet files."""

import pytest

from tests.compat.releases import mixed_fleet
from tests.support.e2e.restored_owner import lose_revisions, wait_for_agreement


@pytest.mark.parametrize("lost", [1, 2])
def test_a_released_host_gets_a_restored_owners_revocation(broker, release_0_2, lost):
    with mixed_fleet(broker, release_0_2, "gamma") as fleet:
        alpha, beta, gamma = fleet.hosts.values()
        lose_revisions(alpha, [beta, gamma], lost)
        alpha.up()
        alpha.ok("host", "revoke", "gamma", "--yes")
        beta.up()
        wait_for_agreement("gamma", alpha, beta)
