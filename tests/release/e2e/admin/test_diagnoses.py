"""A table of induced faults, each with the cause that `doctor` must name and the remedy that `status` must give."""

import shutil
import sqlite3
from collections.abc import Iterator

import pytest

from fleettrio.testing.certificates import make_certificates
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.broker_admin import apply_permissions
from tests.support.e2e.calls import failing_checks
from tests.support.e2e.diagnoses import problems, reasons
from tests.support.e2e.machines import free_port


@pytest.fixture
def fleet(broker) -> Iterator[Fleet]:
    """A fleet of one host, which works until a test breaks it."""
    with Fleet(broker, "alpha") as fleet:
        yield fleet


@pytest.fixture(scope="module")
def shared_fleet(broker) -> Iterator[Fleet]:
    """A fleet for the faults that `connect` undoes."""
    with Fleet(broker, "alpha") as fleet:
        yield fleet


def connect(fleet: Fleet, uri: str = "", *, user: str = "", password: str = "", more: str = "") -> None:
    own_user, own_password = fleet.logins["alpha"]
    fleet["alpha"].configure(uri or fleet.uri(), user or own_user, password or own_password, more)


def tls_uri(fleet: Fleet, port: int = 0, host: str = "localhost") -> str:
    return f"amqps://{host}:{port or fleet.broker.tls_port}/{fleet.vhost}"


def closed_port(fleet):
    connect(fleet, fleet.uri(free_port()))


def permit(fleet, vhost, rules):
    apply_permissions(fleet.broker, f"rabbitmqctl set_permissions -p {vhost} {fleet.logins['alpha'][0]} {rules}")


def other_authority(fleet):
    make_certificates(fleet.folder / "other", "localhost")
    connect(fleet, tls_uri(fleet), more=f'ca_file = "{fleet.folder}/other/ca.pem"')


def no_permissions(fleet):
    permit(fleet, fleet.vhost, "^$ ^$ ^$")


def no_topology(fleet):
    fleet.broker.add_vhost(f"{fleet.vhost}-new")
    permit(fleet, f"{fleet.vhost}-new", "^$ .* .*")
    connect(fleet, f"{fleet.uri()}-new")


def store_in_use(fleet):
    fleet.other_program = sqlite3.connect(fleet["alpha"].paths.store)
    fleet.other_program.execute("BEGIN IMMEDIATE")


FAULTS = {
    "nothing listens": (closed_port, "unreachable", "[broker] uris"),
    "wrong password": (lambda fleet: connect(fleet, password="wrong"), "login-refused", "password_file"),
    "space after the password": (
        lambda fleet: connect(fleet, password=fleet.logins["alpha"][1] + "x "),
        "password-characters",
        "space",
    ),
    "readable password file": (
        lambda fleet: fleet["alpha"].password_file.chmod(0o644),
        "settings-unusable",
        "chmod 600",
    ),
    "empty password file": (lambda fleet: fleet["alpha"].password_file.write_text(""), "settings-unusable", "password"),
    "missing CA file": (
        lambda fleet: connect(fleet, tls_uri(fleet), more='ca_file = "/nonexistent.pem"'),
        "settings-unusable",
        "/nonexistent.pem",
    ),
    "another authority": (other_authority, "certificate-rejected", "ca_file"),
    "TLS to the plain port": (
        lambda fleet: connect(fleet, tls_uri(fleet, fleet.broker.port)),
        "tls-mismatch",
        "TLS port",
    ),
    "plain to the TLS port": (
        lambda fleet: connect(fleet, fleet.uri(fleet.broker.tls_port)),
        "tls-mismatch",
        "amqps://",
    ),
    "missing virtual host": (
        lambda fleet: connect(fleet, f"{fleet.uri()}-typo"),
        "virtual-host-refused",
        "virtual host",
    ),
    "no permissions": (no_permissions, "permission-refused", "fleettrio broker permissions"),
    "no topology": (no_topology, "topology-missing", "fleettrio broker plan --apply"),
    "emptied store": (lambda fleet: fleet["alpha"].paths.store.write_bytes(b""), "recreated", "fleettrio restore"),
    "store in use": (store_in_use, "locked", "other programs"),
}


LASTING = {"no permissions", "emptied store", "store in use"}
MARKS = {"plain to the TLS port": pytest.mark.needs_rabbitmq("LavinMQ sends no TLS alert")}


@pytest.mark.parametrize("fault", [pytest.param(fault, marks=MARKS.get(fault, ())) for fault in FAULTS])
def test_fault_gets_its_own_diagnosis(fault: str, request) -> None:
    fleet = request.getfixturevalue("fleet" if fault in LASTING else "shared_fleet")
    host, (induce, reason, remedy) = fleet["alpha"], FAULTS[fault]
    host.stop()
    connect(fleet)
    induce(fleet)
    if hasattr(fleet, "other_program"):
        request.addfinalizer(fleet.other_program.close)
    host.begin()
    wait_until("the daemon responds", host.broker_state)
    found = wait_until("the first attempt has ended", lambda: settled(host))
    assert [*found] == [reason]
    assert remedy in found[reason]
    assert host.status().next_step == found[reason]
    assert host.cli("status", "--check").code in (3, 8)


def settled(host: Host) -> dict[str, str]:
    """Run `doctor` once the daemon has found a problem other than a pending attempt to connect."""
    known = {check.reason for check in failing_checks(host)} - {""}
    found = problems(host) if known and "connecting" not in known else {}
    return {} if "connecting" in found else found


def test_own_dead_connection_is_not_blamed_on_another_daemon(fleet: Fleet) -> None:
    host = fleet["alpha"]
    host.stop()
    with Proxy(fleet.broker.port) as proxy:
        connect(fleet, fleet.uri(proxy.port))
        host.up()
        proxy.black_hole()
        host.kill()
        connect(fleet)
        host.begin()
        wait_until("the daemon responds", host.broker_state)
        assert [*wait_until("the lock is noticed", lambda: settled(host))] == ["lock-pending"]
        proxy.cut()
        host.wait_broker("connected")


def test_lock_that_outlasts_the_heartbeats_is_blamed_on_another_daemon(fleet: Fleet) -> None:
    twin = Host("alpha", fleet.folder / "twin", fleet["alpha"].env)
    twin.configure(fleet.uri(), *fleet.logins["alpha"], more="heartbeat_s = 2")
    twin.begin()
    try:
        wait_until("the daemon responds", twin.broker_state)
        wait_until(
            "the other daemon is named", lambda: "host-id-in-use" in [each.reason for each in failing_checks(twin)]
        )
        assert reasons(twin) == ["host-id-in-use"]
    finally:
        twin.kill()


def test_down_stops_a_daemon_whose_socket_folder_is_unusable(fleet: Fleet) -> None:
    host = fleet["alpha"]
    host.freeze()
    shutil.rmtree(host.paths.run_dir)
    host.paths.run_dir.touch()
    host.thaw()
    assert problems(host)["locked"] == "fleettrio down"
    host.ok("down")
    assert host.wait_end() == 0
