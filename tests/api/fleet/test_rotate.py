"""`host rotate`: refused requests, and the end of the overlap."""

from fleettrio._util.wallclock import OFFSET_VARIABLE
from fleettrio.errors import FAILED
from fleettrio.identity.host import load_fleet
from fleettrio.identity.rotation import OVERLAP_MS
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach
from tests.support.e2e.rotation import progress, wait_progress
from tests.support.in_process import InProcessFleet


def test_the_old_key_is_revoked_when_its_messages_have_expired():
    with InProcessFleet("alpha", "beta") as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        progress(beta, start=True)
        wait_progress(beta, state="overlap")
        for host in (alpha, beta):
            host.stop()
        for host in (alpha, beta):
            host.up({OFFSET_VARIABLE: str(OVERLAP_MS)})
        wait_until("the owner revokes it", lambda: load_fleet(alpha.paths).revoked == {("beta", 1)})


def test_bad_requests_change_nothing():
    with InProcessFleet("alpha", "beta") as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        assert beta.cli("host", "rotate", token=attach(beta, "agent")).code == FAILED
        assert alpha.cli("host", "rotate", "--accept", "ft-rotate-1:abc").code == FAILED
        alpha.ok("host", "revoke", "beta", "--yes")
        fleet.carry(beta)
        assert beta.cli("host", "rotate").code == FAILED
        assert progress(beta).state == "idle"
