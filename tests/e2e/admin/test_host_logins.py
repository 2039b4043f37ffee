"""`host grant` and `host remove` keep the logins and queues of the managed broker in step."""

import pytest

from fleettrio.errors import NO_BROKER
from fleettrio.managed.running import read_record
from fleettrio.managed.settings import VHOST, files_of
from fleettrio.testing.waiting import BOUND_S, wait_until
from tests.support.e2e.fleet_files import revision
from tests.support.e2e.machines import free_port, invite, machine

pytestmark = pytest.mark.slow


def rabbitmqctl(owner, *arguments):
    return read_record(files_of(owner.paths)).node.rabbitmqctl("-s", *arguments, limit_s=BOUND_S)


def test_the_managed_login_follows_the_report_grant_and_is_removed_with_the_queues():
    with machine("desk") as desk, machine("laptop") as laptop:
        desk.ok("init", "--host", "desk")
        desk.ok("up", "--with-broker", "--advertise", "127.0.0.1", "--port", str(free_port()))
        laptop.ok("join", invite(desk, "laptop"))

        desk.ok("host", "grant", "laptop", "report")
        assert "dlq" in rabbitmqctl(desk, "list_user_permissions", "laptop")
        desk.ok("host", "grant", "laptop", "report", "--remove")
        assert "dlq" not in rabbitmqctl(desk, "list_user_permissions", "laptop")

        with machine("phone") as phone:
            phone.ok("join", invite(desk, "phone"))
            before = revision(desk)
            desk.ok("host", "remove", "phone", "--yes")
            assert revision(desk) == before + 2  # one before its login was deleted, and one after
            assert "phone" not in rabbitmqctl(desk, "list_users")

        desk.ok("down")
        assert desk.cli("host", "remove", "laptop", "--yes").code == NO_BROKER
        signed = revision(desk)
        desk.ok("up", "--wait-ready")
        desk.ok("host", "remove", "laptop")
        assert revision(desk) == signed
        wait_until("the laptop cannot log in", lambda: laptop.status().broker == "refused-login")
        assert "laptop" not in rabbitmqctl(desk, "list_users")
        queues = rabbitmqctl(desk, "list_queues", "-p", VHOST, "name")
        assert "laptop" not in queues
        assert "control.desk" in queues
