"""A host that is rebuilt from an older backup catches up with its fleet."""

import pytest

from fleettrio.deploy.broker.admin import find_broker
from fleettrio.identity.host import load_fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.machines import free_port, invite, machine
from tests.support.e2e.restored_owner import assert_exchange


@pytest.fixture(scope="module")
def backups(tmp_path_factory):
    """The owner's backups from before and after it removed the host `gone`, and the member's from afterwards."""
    folder = tmp_path_factory.mktemp("backups")
    files = {name: str(folder / f"{name}.db") for name in ("before", "after", "box")}
    with machine("desk") as desk, machine("box") as box, machine("gone") as gone:
        desk.ok("up", "--with-broker", "--host", "desk", "--advertise", "127.0.0.1", "--port", str(free_port()))
        for member in (box, gone):
            member.ok("join", invite(desk, member.name))
        desk.ok("backup", files["before"])
        desk.ok("host", "remove", "gone", "--yes")
        wait_until("box has the removal", lambda: load_fleet(box.paths).is_revoked("gone"))
        box.ok("backup", files["box"])
        desk.ok("down")
        desk.ok("backup", files["after"])  # with the broker stopped
    return files


def test_owner_catches_up_by_itself_at_another_address_and_a_member_is_rebuilt(backups):
    with machine("desk") as desk, machine("box") as box:
        desk.ok("restore", backups["before"])
        desk.ok("up", "--with-broker", "--port", str(free_port()))
        assert "gone" in find_broker(desk.paths).list_logins()
        box.ok("restore", backups["box"])
        box.ok("join", invite(desk, "box"))
        wait_until("the login is gone", lambda: find_broker(desk.paths).list_logins().keys() == {"desk", "box"})
        assert load_fleet(desk.paths).is_revoked("gone")
        assert_exchange(desk, box)


def test_host_that_no_member_knows_to_be_removed_is_revoked_before_the_broker_starts(backups):
    with machine("desk") as desk, machine("box") as box:
        desk.ok("restore", backups["after"])
        desk.ok("host", "revoke", "box", "--yes")
        desk.ok("up", "--wait-ready")
        assert find_broker(desk.paths).list_logins().keys() == {"desk"}
        box.ok("restore", backups["box"])
        box.up(broker=("refused-login",))
        box.stop()
