"""Released hosts follow the replacement of a peer, and learn the outcome of their messages to the lost machine."""

from fleettrio.core.model.topology import inbox_name
from fleettrio.identity.host import load_fleet
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import ReleasedFleet, restart_with
from tests.support.e2e.broker_admin import queue_exists
from tests.support.e2e.calls import attach, outcome, send, take_texts, wait_state
from tests.support.e2e.machines import invite, machine


def test_a_released_host_follows_a_replacement(broker, released, current):
    with (
        ReleasedFleet(broker, "alpha", "beta", "gamma", env={"PYTHONPATH": str(released)}) as fleet,
        machine("gamma") as new,
    ):
        alpha, beta, old = fleet.hosts.values()
        restart_with(alpha, current)
        attach(old, "worker", seen_from=beta)
        gid = wait_until("the owner lists it", lambda: alpha.agent("worker@gamma")).gid
        old.kill()
        lost = send(beta, "worker@gamma").msg_id

        line = invite(alpha, "gamma", "--replace", "--user", fleet.logins["gamma"][0])
        new.ok("join", line, "--password-file", str(old.password_file))

        wait_state(beta, lost, "unconfirmed")
        (notice,) = take_texts(beta, None)
        assert lost[-8:] in notice
        assert load_fleet(beta.paths).key("gamma", 1) == "revoked"
        wait_until("the old inbox is gone", lambda: not queue_exists(fleet, inbox_name("gamma", gid)))
        token = attach(new, "successor", seen_from=beta)
        there = send(beta, "successor@gamma", "there").msg_id
        assert take_texts(new, token) == {"there": there}
        new.ok("reply", there, "back", token=token)
        assert list(take_texts(beta, None)) == ["back"]
        assert outcome(beta, lost) == ("unconfirmed", "ledger-lost")
