"""A host that is rebuilt from an older backup catches up with its fleet, or `doctor` names the way back."""

import shutil

import pytest

from fleettrio.deploy.broker.admin import find_broker
from fleettrio.identity.host import load_fleet
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, send, take_texts, wait_state
from tests.support.e2e.diagnoses import problems
from tests.support.e2e.machines import free_port, invite, kill_services, machine
from tests.support.e2e.rotation import progress, wait_progress


def assert_exchange(one, other):
    for sender, recipient in ((one, other), (other, one)):
        wait_until("it is connected", lambda host=sender: host.status().broker == "connected")
        reader = attach(recipient, name := f"reader-{free_port()}", seen_from=sender)
        sent = send(sender, f"{name}@{recipient.name}").msg_id
        assert take_texts(recipient, reader) == {"hello": sent}
        wait_state(sender, sent, "drained")


def failing(host):
    return {check.reason or check.name for check in call(host, "doctor").checks if not check.ok}


def lose_and_restore(host, file):
    host.stop()
    shutil.rmtree(host.paths.config_dir)
    host.ok("restore", file)
    host.up()


def test_owner_catches_up_by_itself_at_another_address_and_a_member_is_rebuilt(tmp_path):
    file, member_file = str(tmp_path / "desk.db"), str(tmp_path / "box.db")
    with machine("desk") as desk, machine("box") as box, machine("gone") as gone:
        desk.ok("up", "--with-broker", "--host", "desk", "--advertise", "127.0.0.1", "--port", str(free_port()))
        for member in (box, gone):
            member.ok("join", invite(desk, member.name))
        desk.ok("backup", file)
        desk.ok("host", "remove", "gone", "--yes")
        wait_until("box has the removal", lambda: load_fleet(box.paths).is_revoked("gone"))
        box.ok("backup", member_file)
        for host in (gone, box, desk):
            kill_services(host)

    with machine("desk") as desk, machine("box") as box:
        desk.ok("restore", file)
        desk.ok("up", "--with-broker", "--port", str(free_port()))
        assert "gone" in find_broker(desk.paths).list_logins()
        box.ok("restore", member_file)
        box.ok("join", invite(desk, "box"))
        wait_until("the login is gone", lambda: find_broker(desk.paths).list_logins().keys() == {"desk", "box"})
        assert load_fleet(desk.paths).is_revoked("gone")
        assert_exchange(desk, box)


def test_host_that_no_member_knows_to_be_removed_is_revoked_before_the_broker_starts(tmp_path):
    file = str(tmp_path / "desk.db")
    with machine("gone") as gone:
        with machine("desk") as desk:
            desk.ok("up", "--with-broker", "--host", "desk", "--advertise", "127.0.0.1", "--port", str(free_port()))
            gone.ok("join", invite(desk, "gone"))
            desk.ok("down")
            desk.ok("backup", file)  # with the broker stopped
        with machine("desk") as desk:
            desk.ok("restore", file)
            desk.ok("host", "revoke", "gone", "--yes")
            desk.ok("up", "--wait-ready")
            assert find_broker(desk.paths).list_logins().keys() == {"desk"}
            wait_until("it is refused", lambda: gone.status().broker == "refused-login")


@pytest.mark.parametrize("retire", [False, True])
@pytest.mark.parametrize("name", ["alpha", "beta"])
def test_doctor_names_a_key_from_before_a_rotation_and_its_advice_works(broker, tmp_path, name, retire):
    older, newer = str(tmp_path / "older.db"), str(tmp_path / "newer.db")
    with Fleet(broker, "alpha", "beta") as fleet:
        host = fleet[name]
        host.ok("backup", older)
        progress(host, start=True, retire=retire)
        wait_progress(host, state="idle" if retire else "overlap", generation=2)
        assert not failing(host)
        host.ok("backup", newer)

        lose_and_restore(host, older)
        if retire:  # the other host refuses its heartbeats, and so sends it no fleet file
            reason = "fleet-file-conflict" if name == "alpha" else "fleet-file-outdated"
            wait_until("doctor asks for an import", lambda: reason in failing(host))
            (tmp_path / "fleet.cbor").write_bytes(
                fleet["beta" if name == "alpha" else "alpha"].ok("host", "export").out
            )
            host.ok("host", "import", str(tmp_path / "fleet.cbor"))
        wait_until("doctor reports", lambda: "key-replaced" in failing(host))
        advice = problems(host)["key-replaced"]
        if name == "alpha":  # the owner
            assert "fleettrio host rotate" in advice
            host.ok("host", "rotate")
            wait_until("beta has it", lambda: load_fleet(fleet["beta"].paths).key(name, 2) == "revoked")
        else:
            assert "fleettrio invite beta --replace" in advice
            host.stop()
            host.ok("restore", newer)
            host.up()
        assert_exchange(fleet["alpha"], fleet["beta"])
        wait_until("doctor finds nothing", lambda: not failing(host))


def test_member_with_a_replaced_key_joins_again_and_keeps_its_messages(tmp_path):
    file = str(tmp_path / "box.db")
    with machine("desk") as desk:
        desk.ok("up", "--with-broker", "--host", "desk", "--advertise", "127.0.0.1", "--port", str(free_port()))
        with machine("box") as box:
            box.ok("join", invite(desk, "box"))
            reader = attach(box, "reader")
            queued = send(box, "reader", "saved").msg_id
            box.ok("backup", file)
            progress(box, start=True)
            wait_progress(box, state="overlap", generation=2)
            box.ok("down")
        with machine("box") as box:
            box.ok("restore", file)
            box.ok("up")
            wait_until("doctor reports", lambda: "key-replaced" in failing(box))
            box.ok("join", invite(desk, "box", "--replace"))
            assert take_texts(box, reader) == {"saved": queued}
            assert_exchange(desk, box)
