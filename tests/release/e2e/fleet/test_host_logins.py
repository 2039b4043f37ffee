"""The owner's commands and daemon keep the logins and queues of the managed broker in step with the fleet file."""

import contextlib
import secrets
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import pytest

from fleettrio.config.settings import load_config
from fleettrio.core.model.topology import CONTROL, fleet_file_key, permissions_of
from fleettrio.deploy.broker.admin import find_broker
from fleettrio.deploy.broker.definitions import password_hash
from fleettrio.deploy.broker.running import read_record, write_record
from fleettrio.deploy.broker.settings import VHOST, files_of
from fleettrio.errors import FAILED, NO_BROKER
from fleettrio.identity.host import load_fleet
from fleettrio.testing.raw_client import RawClient, RawClientError, properties
from fleettrio.testing.waiting import BOUND_S, wait_until
from tests.support.e2e.calls import call
from tests.support.e2e.fleet_files import revision
from tests.support.e2e.machines import free_port, invite, machine


class Client(RawClient):
    """A second connection with the login of `host`."""

    def __init__(self, owner, host):
        files, section = files_of(owner.paths), load_config(host.env).broker_section
        self._tls = ssl.create_default_context(cafile=files.ca_file)
        password = Path(section.password_file).read_text().strip()
        super().__init__(files.read_settings().port, VHOST, user=section.user, password=password)

    def _log_in(self, user, password, vhost):
        self._socket = self._tls.wrap_socket(self._socket, server_hostname="localhost")
        super()._log_in(user, password, vhost)


@pytest.fixture(scope="module")
def desk():
    with machine("desk") as host:
        host.ok("init", "--host", "desk")
        host.ok("up", "--with-broker", "--advertise", "127.0.0.1", "--port", str(free_port()))
        yield host


@pytest.fixture
def box(desk):
    with joined(desk, f"box-{secrets.token_hex(3)}") as host:
        yield host


@contextlib.contextmanager
def joined(owner, name):
    with machine(name) as host:
        host.ok("join", invite(owner, name))
        yield host


def logins(owner):
    return find_broker(owner.paths).list_logins()


def login_problems(owner):
    return {(check.name, check.reason) for check in call(owner, "doctor").checks if check.reason.startswith("login")}


def rabbitmqctl(owner, *arguments):
    return read_record(files_of(owner.paths)).node.rabbitmqctl("-s", *arguments, limit_s=BOUND_S)


def test_login_follows_the_report_grant_and_is_removed_with_the_queues(desk):
    with joined(desk, "laptop") as laptop:
        desk.ok("host", "grant", "laptop", "report")
        assert "dlq" in rabbitmqctl(desk, "list_user_permissions", "laptop")
        desk.ok("host", "grant", "laptop", "report", "--remove")
        assert logins(desk)["laptop"] == permissions_of("laptop")

        desk.ok("down")
        assert desk.cli("host", "remove", "laptop", "--yes").code == NO_BROKER
        signed = revision(desk)
        desk.ok("up", "--wait-ready")
        assert "laptop" not in logins(desk)
        desk.ok("host", "remove", "laptop")
        assert revision(desk) == signed
        wait_until("the laptop cannot log in", lambda: laptop.status().broker == "refused-login")
        queues = rabbitmqctl(desk, "list_queues", "-p", VHOST, "name")
        assert "laptop" not in queues
        assert "control.desk" in queues


def test_revoked_host_learns_why_and_cannot_displace_its_revocation(desk, box):
    def fill_queue(client):
        with contextlib.suppress(RawClientError, OSError):
            while not finished.is_set():
                client.publish(CONTROL, fleet_file_key(box.name), properties(), b"junk")

    box.ok("down")
    finished = threading.Event()
    with joined(desk, "phone") as phone, Client(desk, phone) as client, ThreadPoolExecutor(1) as pool:
        filling = pool.submit(fill_queue, client)
        try:
            desk.ok("host", "revoke", "phone", "--yes")
            filling.result(BOUND_S)
        finally:
            finished.set()
        assert "phone" not in logins(desk)
        assert load_fleet(phone.paths).is_revoked("phone")
    desk.ok("down", "--keep-broker")  # no peer is left to repair the file
    box.ok("up", "--wait-ready")
    is_revoked = load_fleet(box.paths).is_revoked("phone")
    desk.ok("up", "--wait-ready")
    assert is_revoked


def test_revocation_is_published_although_its_login_cannot_be_deleted(desk, box):
    files = files_of(desk.paths)
    record = read_record(files)
    without_programs = msgspec.structs.replace(record.node, search_path="/missing", server_folder="/missing")
    with joined(desk, "tablet"):
        write_record(files, msgspec.structs.replace(record, node=without_programs))
        try:
            assert desk.cli("host", "revoke", "tablet", "--yes").code == FAILED
            wait_until("box has the revocation", lambda: load_fleet(box.paths).is_revoked("tablet"))
            assert login_problems(desk) == {("broker logins", "logins-not-reconciled")}
        finally:
            write_record(files, record)
        wait_until("the daemon has recovered", lambda: not login_problems(desk))
        assert "tablet" not in logins(desk)


def test_restored_owner_keeps_the_login_of_a_later_host_and_catches_up(desk, box):
    backup, broker = desk.paths.fleet_file.read_bytes(), find_broker(desk.paths)
    wait_until("its invitation is closed", lambda: not any(user.startswith("invitation.") for user in logins(desk)))
    others = logins(desk).keys() - {box.name}
    box.ok("down")
    with joined(desk, "later") as later:
        desk.ok("host", "revoke", box.name, "--yes")
        wait_until("it has the revocation", lambda: load_fleet(later.paths).is_revoked(box.name))
        later.ok("down")
        desk.ok("down", "--keep-broker")
        desk.paths.fleet_file.write_bytes(backup)
        broker.set_login("stray", password_hash("secret"), permissions_of("stray"))
        desk.ok("up", "--wait-ready")
        unlisted = {("login later", "login-unlisted"), ("login stray", "login-unlisted")}
        missing = f"login {box.name}", "login-missing"
        wait_until("doctor reports", lambda: login_problems(desk) == {*unlisted, missing})

        assert desk.cli("host", "remove", "desk", "--login-only", "--yes").code == FAILED
        desk.ok("host", "remove", "stray", "--login-only", "--yes")
        # As in an older copy of the broker's folder:
        broker.set_login(box.name, password_hash("secret"), permissions_of(box.name))
        later.ok("up", "--wait-ready")
        wait_until("the revoked login is gone", lambda: logins(desk).keys() == {*others, "later"})
        wait_until("doctor finds nothing", lambda: not login_problems(desk))
