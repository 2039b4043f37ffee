"""A member learns what the others may do on its host, and can refuse steering."""

from fleettrio.cli.common.grants import TRUST_ADVICE
from fleettrio.errors import FAILED
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, inbox, take, wait_ping
from tests.support.e2e.machines import machine


def rights(host):
    return "".join(check.detail for check in call(host, "doctor").checks if check.name == "rights")


def test_member_is_told_of_a_new_right_and_refuses_steering(broker):
    with Fleet(broker, "desk", later=("guest",), more="") as fleet, machine("guest") as guest:
        desk = fleet["desk"]
        uri = fleet.uri().replace("//", "//{}:{}@".format(*fleet.logins["guest"]))
        invited = desk.ok("invite", "guest", "--broker", uri)
        joined = guest.ok("join", invited.text.strip())
        assert all(TRUST_ADVICE in " ".join(each.err.split()) for each in (invited, joined))
        attach(guest, "private", seen_from=desk)
        assert (inbox(guest), "peek" in rights(guest)) == ([], False)

        desk.ok("host", "grant", "desk", "peek", "approve")
        [notice] = take(guest, None)
        assert b"desk: peek, approve" in notice.body
        assert "desk: peek, approve" in rights(guest)
        assert inbox(desk) == []
        desk.ok("peek", "private@guest")

        with guest.paths.config_file.open("a") as file:
            file.write("\n[host]\nremote_steering = false\n")
        guest.ok("restart", "--wait-ready")
        wait_ping(desk, "guest")
        wait_until("desk lists the agent", lambda: desk.agent("private@guest"))
        refused = desk.cli("peek", "private@guest")
        assert (refused.code, "remote_steering" in refused.err) == (FAILED, True)
        assert "peek" not in rights(guest)
        guest.ok("peek", "private")
