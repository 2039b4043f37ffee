"""The managed broker's folder, the invitations and the backups of release 0.2.0 work after an upgrade."""

import pytest

from fleettrio import __version__
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import each_of, since
from tests.support.e2e.calls import attach, send, take_texts, wait_state
from tests.support.e2e.machines import free_port, invite, machine, move_home, stopped


@pytest.mark.release
@each_of("0.2")
def test_an_upgraded_owner_keeps_its_broker_members_invitations_and_backups(released, current, tmp_path):
    def assert_reaches_desk(host):
        wait_until("the reader is known", lambda: host.agent("reader@desk") and host.status().broker == "connected")
        sent = send(host, "reader@desk", host.name).msg_id
        assert take_texts(desk, reader) == {host.name: sent}
        wait_state(host, sent, "drained")

    with machine("desk") as desk, machine("old") as old, machine("new") as new, machine("late") as late:
        for host in (desk, old):
            host.env["PYTHONPATH"] = str(released)
        desk.ok("init", "--host", "desk")
        desk.ok("up", "--with-broker", "--advertise", "127.0.0.1", "--port", str(free_port()))
        old.ok("join", invite(desk, "old"))
        pending = invite(desk, "new")
        reader, saved = attach(desk, "reader"), attach(desk, "saved")
        queued = send(desk, "saved", "in the backup").msg_id
        desk.ok("backup", str(tmp_path / "backup.db"))
        assert desk.status().version == "0.1.0"

        desk.env["PYTHONPATH"] = str(current)
        desk.ok("restart", "--wait-ready")  # the released supervisor keeps running
        assert desk.status().version == __version__
        new.ok("join", pending)
        assert_reaches_desk(new)

        old.env["PYTHONPATH"] = str(current)
        with stopped(old):
            desk.ok("down")
            desk.ok("restore", str(tmp_path / "backup.db"))
            desk.ok("up", "--wait-ready")
        desk.ok("resume", "desk")
        assert take_texts(desk, saved) == {"in the backup": queued}
        late.ok("join", invite(desk, "late"))
        for host in (old, late):
            assert_reaches_desk(host)


@pytest.mark.release
@each_of("0.2")
def test_a_released_broker_folder_is_rebuilt_with_its_logins(released):
    with machine("desk") as desk, machine("old") as old:
        current = desk.env["PYTHONPATH"]
        for host in (desk, old):
            host.env["PYTHONPATH"] = str(released)
        desk.ok("init", "--host", "desk")
        desk.ok("up", "--with-broker", "--advertise", "127.0.0.1", "--port", str(free_port()))
        old.ok("join", invite(desk, "old"))
        reader = attach(desk, "reader", seen_from=old)
        old.env["PYTHONPATH"] = current
        with stopped(old):
            desk.ok("down")
            desk.env["PYTHONPATH"] = current
            if not any(desk.paths.state_dir.glob("broker/data/*/rabbit_user.DCD")):  # Khepri is read only by its node
                desk.ok("up")
                desk.ok("down")
            desk.ok("broker", "rebuild")
        wait_until("the member is back", lambda: old.status().broker == "connected")
        sent = send(old, "reader@desk").msg_id
        assert take_texts(desk, reader) == {"hello": sent}


@pytest.mark.release
@since("0.2")
def test_released_homes_work_after_a_move(released, tmp_path):
    with machine("desk") as desk, machine("box") as box:
        current = desk.env["PYTHONPATH"]
        for host in (desk, box):
            host.env["PYTHONPATH"] = str(released)
        desk.ok("init", "--host", "desk")
        desk.ok("up", "--with-broker", "--advertise", "127.0.0.1", "--port", str(free_port()))
        box.ok("join", invite(desk, "box"))
        reader = attach(desk, "reader", seen_from=box)
        for host in (box, desk):
            host.ok("down")
            move_home(host, tmp_path / host.name)
            host.env["PYTHONPATH"] = current
        for host in (desk, box):
            host.ok("up", "--wait-ready")
        sent = send(box, "reader@desk").msg_id
        assert take_texts(desk, reader) == {"hello": sent}
