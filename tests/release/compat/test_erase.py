"""A host of an earlier release is not asked to erase, and is never reported as having done so."""

from fleettrio.testing.waiting import wait_until
from tests.compat.releases import mixed_fleet, restart_with
from tests.support.e2e.calls import attach, call, send, take, view


def test_an_earlier_release_erases_once_it_is_updated(broker, release_0_2, current):
    with mixed_fleet(broker, release_0_2) as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        worker = attach(beta, "worker", seen_from=alpha)
        task = send(alpha, "worker@beta", "hunter2")
        take(beta, worker)
        erased = call(alpha, "erase", id=task.msg_id)
        assert (erased.exit_code, [host.state for host in erased.hosts]) == (3, ["erased", "unsupported"])

        restart_with(beta, current)
        wait_until("beta confirms", lambda: view(alpha, task.msg_id).erased[1].state == "erased")
        holders = [str(path) for path in beta.paths.state_dir.glob("store*") if b"hunter2" in path.read_bytes()]
        assert len(holders) == 1  # the copy that the migration saved
        assert view(alpha, task.msg_id).erased[1].kept == holders
