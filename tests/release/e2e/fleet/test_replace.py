"""`invite --replace` gives a host's id and grants to a new machine."""

import pytest

from fleettrio._util.observe import FAILPOINT_EXIT
from fleettrio.errors import FAILED
from fleettrio.identity.host import load_fleet
from fleettrio.identity.keys import read_host_key
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.hostline import host_line
from tests.support.e2e.calls import attach, failing_checks, outcome, send, take_texts, wait_state
from tests.support.e2e.machines import free_port, invite, kill_services, machine
from tests.support.e2e.restored_owner import assert_exchange
from tests.support.e2e.rotation import progress, wait_progress

LOST = ("unconfirmed", "ledger-lost")


@pytest.fixture(scope="module")
def desk():
    with machine("desk") as host:
        host.ok("init", "--host", "desk")
        host.ok("up", "--with-broker", "--advertise", "127.0.0.1", "--port", str(free_port()))
        host.attach_filter("reviewer", "echo", "looks good")
        yield host


def test_a_new_machine_takes_over_the_name_and_grants(desk):
    with machine("laptop") as old, machine("laptop") as new:
        old.ok("join", invite(desk, "laptop", "--grants", "send,reply,pause"))
        attach(old, "worker", seen_from=desk)
        stored = send(desk, "worker@laptop").msg_id
        wait_until("the old machine has it", lambda: old.status().waiting)
        kill_services(old)
        queued = [send(desk, f"{name}@laptop").msg_id for name in ("worker", "human")]
        new.ok("up")  # its store is older than the next message
        queued.append(send(desk, "worker@laptop").msg_id)

        plain = desk.ok("invite", "laptop")
        taken = new.cli("join", plain.text.strip(), "--json")
        assert (taken.code, taken.json()["reason"]) == (FAILED, "host-id-taken")
        assert "--replace" in plain.err
        assert "--replace" in taken.err
        new.ok("join", invite(desk, "laptop", "--replace"))

        assert "looks good" in new.ok("send", "reviewer@desk", "please review", "--wait").text
        fleet = load_fleet(desk.paths)
        assert (fleet.grants("laptop"), fleet.key("laptop", 1)) == ({"send", "reply", "pause"}, "revoked")
        for msg_id in (stored, *queued):
            wait_state(desk, msg_id, "unconfirmed")
        shown = wait_until("it is a dead letter", lambda: desk.cli("dlq", "show", queued[0]).text)
        assert "dlq retry" not in shown, "no key could open a resent copy"
        wait_until("the old agent is gone", lambda: not desk.agent("worker@laptop"))
        token = attach(new, "worker", seen_from=desk)
        after = send(desk, "worker@laptop", "after").msg_id
        assert take_texts(new, token) == {"after": after}

        old.ok("up")
        wait_until("its login fails", lambda: "login-refused" in [check.reason for check in failing_checks(old)])
        assert [outcome(desk, msg_id) for msg_id in (stored, *queued)] == [LOST] * 4
        assert (failing_checks(desk), failing_checks(new)) == ([], [])
        new.cli("host", "rotate", "--force")
        wait_until("the new key is rotated", lambda: read_host_key(new.paths).gen % 1000 == 2)


@pytest.mark.parametrize("step", ["J1-requested", "J3-identity"])
def test_an_interrupted_replacement_in_place_keeps_agents_and_messages(desk, step):
    name = step.lower()
    with machine(name) as host:
        host.ok("join", invite(desk, name))
        token = attach(host, "worker", seen_from=desk)
        before = send(desk, f"worker@{name}", "before").msg_id
        wait_until("it has arrived", lambda: host.status().waiting)
        line = invite(desk, name, "--replace")
        assert host.cli("join", line, env={"FLEETTRIO_FAILPOINT": step}).code == FAILPOINT_EXIT
        rev = load_fleet(desk.paths).rev
        host.ok("join", line)
        assert load_fleet(desk.paths).rev == rev
        host.ok("ping", "desk")
        after = send(desk, f"worker@{name}", "after").msg_id
        assert take_texts(host, token, 2) == {"before": before, "after": after}


def test_member_with_a_replaced_key_joins_again_and_keeps_its_messages(desk, tmp_path):
    file = str(tmp_path / "box.db")
    with machine("box") as box:
        box.ok("join", invite(desk, "box"))
        reader = attach(box, "reader")
        queued = send(box, "reader", "saved").msg_id
        box.ok("backup", file)
        progress(box, start=True, force=True)  # the hosts of the other tests are offline
        wait_progress(box, state="overlap", generation=2)
        box.ok("down")
    with machine("box") as box:
        box.ok("restore", file)
        box.ok("up")
        wait_until("doctor reports", lambda: "key-replaced" in [check.reason for check in failing_checks(box)])
        box.ok("join", invite(desk, "box", "--replace"))
        box.ok("resume", "box")
        assert take_texts(box, reader) == {"saved": queued}
        assert_exchange(desk, box)


def test_only_a_trusted_member_can_be_replaced(desk):
    with machine("gone") as old, machine("gone") as new:
        old.ok("join", invite(desk, "gone"))
        line = invite(desk, "gone", "--replace")
        desk.ok("host", "remove", "gone", "--yes")
        assert new.cli("join", line, "--json").json()["reason"] == "revoked"
    assert [desk.cli("invite", name, "--replace").code for name in ("gone", "desk", "unknown")] == [FAILED] * 3


def test_a_coordinators_fleet_follows_the_replacement():
    with machine("leads") as leads:
        leads.ok("init", "--host", "leads", "--new-fleet", "leads")
        old, new = host_line("laptop", 1, b"1" * 32), host_line("laptop", 1001, b"2" * 32)
        leads.ok("host", "add", old, "--coord-id", "lead", "--grants", "send", "--yes")
        assert leads.cli("host", "add", new, "--yes").code == FAILED
        leads.ok("host", "add", new, "--replace", "--yes")
        assert leads.cli("host", "add", old, "--replace", "--yes").code == FAILED
        fleet = load_fleet(leads.paths)
    assert (fleet.revoked, fleet.grants("laptop"), fleet.coord_id("laptop")) == ({("laptop", 1)}, {"send"}, "lead")
