"""A host of release 0.1.0 ignores distributed fleet files, and is named as needing a manual import."""

from fleettrio.testing.waiting import wait_until
from tests.compat.releases import BODY, ReleasedFleet, restart_with
from tests.support.e2e.calls import attach, send, take_texts
from tests.support.e2e.fleet_files import host_rows, revision, wait_revision


def test_a_released_host_needs_an_import_until_it_is_upgraded(broker, release_0_1, current):
    with ReleasedFleet(broker, "alpha", "beta", env={"PYTHONPATH": str(release_0_1)}) as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]

        def upgrade(host):
            restart_with(host, current)
            fleet.wait_heard()

        def state():
            row = host_rows(alpha)["beta"]
            return row["rev"], row["updates"], row["needs_import"]

        upgrade(alpha)
        assert state() == (2, "manual", False)
        assert "host import" in " ".join(alpha.ok("host", "grant", "beta", "stop").text.split())
        assert state() == (2, "manual", True)
        token = attach(beta, "reader")
        wait_until("alpha lists the reader", lambda: alpha.agent("reader@beta"))
        msg_id = send(alpha, "reader@beta", BODY).msg_id
        assert take_texts(beta, token) == {BODY: msg_id}
        assert (revision(beta), beta.status().refused) == (2, {})

        fleet.carry(beta)
        wait_revision(alpha, "beta", 3)
        assert state() == (3, "manual", False)
        alpha.ok("host", "grant", "beta", "pause")
        upgrade(beta)
        wait_revision(alpha, "beta", 4)
        assert state() == (4, "automatic", False)
