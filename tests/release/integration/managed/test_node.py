"""The managed broker on real RabbitMQ. The tests share one node, in the order that needs the fewest starts."""

import contextlib
import datetime as dt
import json
import os
import secrets
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor

import msgspec
import psutil
import pytest

from fleettrio._util.environment import HARNESS_MARKS
from fleettrio._util.processes import is_running, suspend
from fleettrio.cli.admin.checks import offline_checks
from fleettrio.cli.admin.managed_broker import broker_pid, set_up_broker, start_broker, stop_broker, wait_for_broker
from fleettrio.config.paths import resolve_paths
from fleettrio.core.model.topology import DEAD_LETTERS, DLX, Permissions, permissions_of
from fleettrio.daemon.clock import SystemClock
from fleettrio.daemon.regions.routing.topology import LINK_PERMISSIONS, relay_permissions_of
from fleettrio.deploy.broker.admin import find_broker
from fleettrio.deploy.broker.certificates import RENEW_BEFORE, SERVER_LIFE
from fleettrio.deploy.broker.database import ensure_logins_saved
from fleettrio.deploy.broker.definitions import password_hash
from fleettrio.deploy.broker.installation import BrokerNodeError
from fleettrio.deploy.broker.logins import Mismatches, reconcile, set_host_login
from fleettrio.deploy.broker.node import answers_amqp, binary
from fleettrio.deploy.broker.running import read_record
from fleettrio.deploy.broker.settings import VHOST, files_of
from fleettrio.deploy.broker.supervisor import Supervisor
from fleettrio.errors import FAILED
from fleettrio.identity.host import load_fleet
from fleettrio.identity.invitations import issue
from fleettrio.identity.owner import add_host, change_grants, remove_host, revoke_host
from fleettrio.testing.ports import held_port
from fleettrio.testing.raw_client import RawClient, RawClientError, properties
from fleettrio.testing.waiting import BOUND_S, wait_until
from fleettrio.wire.fleet import DEFAULT_GRANTS, HostKey
from fleettrio.wire.invitation import INVITATION_LIFE_MS, Invitation
from fleettrio.wire.relay import Packet
from tests.support.e2e.machines import free_port

RUN = [sys.executable, "-m", "fleettrio", "broker", "run"]
REFUSED = (RawClientError, ssl.SSLError, ConnectionError)


class Client(RawClient):
    """A TLS connection to the managed broker, by default with the owner's login."""

    def __init__(self, paths, user="", password="secret", name="localhost"):  # noqa: S107
        files = files_of(paths)
        settings = files.read_settings()
        if not user:
            user, password = settings.user, files.password_file.read_text().strip()
        self._tls, self._server_name = ssl.create_default_context(cafile=files.ca_file), name
        self._tls.verify_flags |= ssl.VERIFY_X509_STRICT
        super().__init__(settings.port, VHOST, user=user, password=password)

    def _log_in(self, user, password, vhost):
        self._socket = self._tls.wrap_socket(self._socket, server_hostname=self._server_name)
        self.serial = self._socket.getpeercert()["serialNumber"]
        super()._log_in(user, password, vhost)


@pytest.fixture(scope="module")
def shared_home():
    with (
        tempfile.TemporaryDirectory(prefix="ft-", dir="/tmp") as folder,
        pytest.MonkeyPatch.context() as patch,
        held_port() as held,
    ):
        patch.setenv("FLEETTRIO_HOME", f"{folder}/o'brien's home #é")
        for name in (*HARNESS_MARKS, "FLEETTRIO_TOKEN"):
            patch.delenv(name, raising=False)
        paths, port = resolve_paths(os.environ), held.getsockname()[1]
        if sys.platform != "linux":
            held.close()
        set_up_broker(None, port)
        try:
            yield paths
        finally:
            stop_broker(paths)


@pytest.fixture
def paths(shared_home):
    start_broker(shared_home)
    return shared_home


@contextlib.contextmanager
def foreground_supervisor():
    with subprocess.Popen(RUN) as supervisor:
        try:
            yield supervisor
        finally:
            supervisor.terminate()


def evaluate(paths, expression):
    return read_record(files_of(paths)).node.evaluate(expression, limit_s=BOUND_S)


def queues(paths):
    names = "[binary_to_list(element(4, amqqueue:get_name(Q))) || Q <- rabbit_amqqueue:list()]"
    return set(evaluate(paths, f"{names}.").split('"')[1::2])


def processes(paths):
    supervisor = psutil.Process(broker_pid(paths))
    return [supervisor, *supervisor.children(recursive=True)]


def listeners(paths):
    found = set()
    for process in processes(paths):
        with contextlib.suppress(psutil.NoSuchProcess):
            found |= {tuple(c.laddr) for c in process.net_connections() if c.status == psutil.CONN_LISTEN}
    return found


def now():
    return SystemClock().wall()


def member(paths, host, *grants):
    """Add a host to the fleet, with a login."""
    add_host(paths, HostKey(host, 1, secrets.token_bytes(32)), DEFAULT_GRANTS | set(grants), now())
    set_host_login(paths, find_broker(paths), host, password_hash("secret"))


def invited(paths, host, life_ms=INVITATION_LIFE_MS):
    """Issue an invitation, and return its login."""
    fleet = load_fleet(paths)
    invitation = Invitation(
        fleet_id=fleet.fleet_id,
        host=host,
        owner=fleet.owner_key,
        secret=secrets.token_bytes(32),
        expires_at=now() + life_ms,
        uris=("amqps://localhost/fleet",),
    )
    find_broker(paths).set_login(invitation.temporary_login[0], password_hash("secret"), permissions_of(host))
    issue(paths, invitation, None)  # last, or it could expire before it has a login
    return invitation.temporary_login[0]


def assert_disconnected(client):
    with pytest.raises(RawClientError, match="320"):
        client.verdict()


def test_node_is_private(paths):
    files = files_of(paths)
    node = read_record(files).node
    assert {address for address, _ in listeners(paths)} <= {"127.0.0.1", "::1"}
    assert {port for _, port in listeners(paths)} == {files.read_settings().port, node.dist_port, node.epmd_port}
    assert "guest" not in evaluate(
        paths, "[binary_to_list(U) || [{user, U} | _] <- rabbit_auth_backend_internal:list_users()]."
    )
    with pytest.raises(REFUSED):
        Client(paths, "guest", "guest")
    with pytest.raises(REFUSED):
        RawClient(files.read_settings().port, VHOST)
    cookie = (files.folder / ".erlang.cookie").read_text()
    assert not any(cookie in " ".join(process.cmdline()) for process in processes(paths)[:3])


def test_unusual_home_path_keeps_the_disk_alarm_working(paths):
    assert "true" in evaluate(paths, "is_integer(rabbit_disk_monitor:get_disk_free()).")


def test_version_is_recorded_and_stable_feature_flags_are_enabled(paths):
    files = files_of(paths)
    assert f'"{(files.data_folder / "version").read_text()}"' in evaluate(paths, "rabbit_misc:version().")
    assert "[]" in evaluate(paths, "maps:keys(rabbit_feature_flags:list(disabled, stable)).")


def test_doctor_finds_no_problem(paths):
    checks = {check.name: check.ok for check in offline_checks(os.environ)}
    assert checks["managed broker"]
    assert checks["broker certificate"]


def test_second_supervisor_is_refused(paths):
    pid = broker_pid(paths)
    assert subprocess.run(RUN, capture_output=True).returncode == FAILED
    start_broker(paths)
    assert broker_pid(paths) == pid


@pytest.mark.parametrize("has_erl_call", [True, False])
def test_logins_are_set_changed_and_removed(paths, monkeypatch, has_erl_call):
    if not has_erl_call:
        monkeypatch.setattr("fleettrio.deploy.broker.node.shutil.which", lambda *_, **__: None)
    commands, run = [], subprocess.run
    monkeypatch.setattr(
        subprocess, "run", lambda command, **options: commands.append(command) or run(command, **options)
    )
    broker, hashed = find_broker(paths), password_hash("secret")
    broker.set_login("laptop", password_hash("old"), permissions_of("laptop", is_reporter=True))
    with Client(paths, "laptop", "old") as client:
        assert client.publish("fleet.msg", "nobody", properties()) == "ack"
        broker.set_login("laptop", hashed, permissions_of("laptop"))
        assert_disconnected(client)
    assert broker.list_logins()["laptop"] == permissions_of("laptop")
    with pytest.raises(REFUSED):
        Client(paths, "laptop", "old")
    with Client(paths, "laptop") as client, pytest.raises(RawClientError, match="403"):
        client.get(DEAD_LETTERS)
    with Client(paths, "laptop") as client, pytest.raises(RawClientError, match="403"):
        client.publish("fleet.roster", "roster.desk.x", properties())
    broker.set_permissions("laptop", Permissions("", r"^fleet\.roster$", ""))
    with Client(paths, "laptop") as client:
        assert client.publish("fleet.roster", "roster.desk.x", properties()) == "ack"
        broker.remove_logins("laptop")
        assert_disconnected(client)
    broker.remove_logins("laptop")
    broker.set_permissions("laptop", permissions_of("laptop"))
    with pytest.raises(REFUSED):
        Client(paths, "laptop")
    cookie = (files_of(paths).folder / ".erlang.cookie").read_text()
    assert not any(secret in " ".join(command) for command in commands for secret in (cookie, hashed, binary(hashed)))


@pytest.mark.parametrize("has_erl_call", [True, False])
def test_a_change_that_the_node_rejects_raises(paths, monkeypatch, has_erl_call):
    if not has_erl_call:
        monkeypatch.setattr("fleettrio.deploy.broker.node.shutil.which", lambda *_, **__: None)
    with pytest.raises(BrokerNodeError):
        find_broker(paths).set_permissions(files_of(paths).read_settings().user, Permissions("(", "", ""))


def test_largest_message_of_a_host_is_the_limit(paths):
    with Client(paths) as client:
        assert client.publish("fleet.msg", "nobody", properties(), bytes(Packet.max_size)) == "ack"
        with pytest.raises(RawClientError, match="406"):
            client.publish("fleet.msg", "nobody", properties(), bytes(Packet.max_size + 1))


def test_logins_follow_the_fleet_file_and_unknown_ones_are_kept(paths):
    broker = find_broker(paths)
    for host in ("revoked", "demoted", "promoted", "widened", "lost", "rejoining"):
        member(paths, host, *(["report"] if host == "demoted" else []))
    broker.set_permissions("widened", Permissions(".*", ".*", ".*"))
    broker.remove_logins("lost", "rejoining")
    for user in ("joined-later", "invitation.unrecorded"):
        broker.set_login(user, password_hash("secret"), permissions_of(user))
    replaced, current = invited(paths, "rejoining"), invited(paths, "rejoining")
    with Client(paths, "revoked") as revoked, Client(paths, "demoted") as demoted, Client(paths, "promoted") as kept:
        revoke_host(paths, "revoked", now())
        change_grants(paths, "demoted", {"report"}, now(), remove=True)
        change_grants(paths, "promoted", {"report"}, now())
        found = reconcile(paths, broker, now())
        assert_disconnected(revoked)
        assert_disconnected(demoted)
        assert kept.publish("fleet.msg", "nobody", properties()) == "ack"
    assert found == Mismatches(unlisted=("joined-later",), missing=("lost",))
    set_host_login(paths, broker, "revoked", password_hash("secret"))  # a join that the revocation overtook
    logins = broker.list_logins()
    assert not logins.keys() & {"revoked", replaced, "invitation.unrecorded"}
    assert logins.keys() >= {"joined-later", current}
    for host in ("demoted", "promoted", "widened"):
        assert logins[host] == permissions_of(host, is_reporter=host == "promoted")

    for rights in (relay_permissions_of("promoted"), LINK_PERMISSIONS):
        broker.set_permissions("promoted", rights)
        assert reconcile(paths, broker, now()).missing == ()
        assert broker.list_logins()["promoted"] == rights


def test_invitation_expires_without_a_daemon(paths):
    login = invited(paths, "late", life_ms=2000)
    wait_until("its login is gone", lambda: login not in find_broker(paths).list_logins())


def test_only_the_queues_of_the_host_are_removed(paths):
    removed = {"control.box", "agent.a.inbox.v2.box", "roster.box.1"}
    for name in (*removed, "control.box2", "agent.box.inbox.v2.my-box"):
        queue = f"rabbit_misc:r({binary(VHOST)}, queue, {binary(name)})"
        evaluate(paths, f'rabbit_amqqueue:declare({queue}, true, false, [], none, <<"test">>), ok.')
    before = queues(paths)
    find_broker(paths).remove_queues("box")
    assert before - queues(paths) == removed


def test_restart_after_sigkill_keeps_logins_and_messages_but_admits_no_removed_host(paths):
    broker, files = find_broker(paths), files_of(paths)
    owner = files.read_settings().user
    with Client(paths) as client:
        assert client.publish(DLX, "", properties(), b"queued") == "ack"
    for user in ("kept", "removed", owner):
        broker.set_login(user, password_hash("secret"), permissions_of(user, is_reporter=True))
    broker.remove_logins("removed")
    member(paths, "pi")
    supervisor, (epmd, server) = broker_pid(paths), read_record(files).processes
    for pid in (supervisor, server):
        os.kill(pid, signal.SIGKILL)
    wait_until("both have exited", lambda: not is_running(supervisor) and not is_running(server))
    remove_host(paths, "pi", now())
    with ThreadPoolExecutor(1) as pool:
        starting = pool.submit(start_broker, paths)
        wait_until("a new node runs", lambda: (new := read_record(files)) and new.processes[1:] not in ((), (server,)))
        suspend(supervisor := broker_pid(paths))  # so that the port opens before the logins are reconciled
        try:
            tls = ssl.create_default_context(cafile=files.ca_file)
            wait_until("the port is open", lambda: answers_amqp(files.read_settings().port, tls), 3 * BOUND_S)
            with pytest.raises(REFUSED):
                Client(paths, "pi")
        finally:
            os.kill(supervisor, signal.SIGCONT)
        starting.result()
    assert "pi" not in broker.list_logins()
    assert not is_running(epmd)
    Client(paths, owner).close()
    with Client(paths, "kept") as client:
        assert client.get(DEAD_LETTERS).body == b"queued"
    with pytest.raises(REFUSED):
        Client(paths, "removed")
    broker.set_login(
        owner, password_hash(files.password_file.read_text().strip()), permissions_of(owner, is_reporter=True)
    )


def test_running_supervisor_applies_a_new_name_and_port(paths):
    pid = broker_pid(paths)
    port = free_port()
    files_of(paths).password_file.unlink()
    set_up_broker(["desk.localhost"], port)
    wait_for_broker(paths)
    assert broker_pid(paths) == pid
    assert {address for address, number in listeners(paths) if number == port} == {"127.0.0.1"}
    Client(paths, name="desk.localhost").close()


def test_portable_files_rebuild_the_node_elsewhere_without_revoked_logins(paths, tmp_path, monkeypatch):
    files, broker = files_of(paths), find_broker(paths)
    for host in ("staying", "leaving", "deleted"):
        member(paths, host)
    broker.remove_logins("deleted")
    node = read_record(files).node
    for command in ("add_vhost leads", "add_user admin secret", "set_permissions -p fleet admin .* .* .*"):
        node.rabbitmqctl(*command.split(), limit_s=BOUND_S)
    node.rabbitmqctl("set_policy", "-p", VHOST, "short", "^nothing$", '{"max-length": 5}', limit_s=BOUND_S)
    before = broker.list_logins()
    stop_broker(paths)
    saved = files.logins_file.read_bytes()
    revoke_host(paths, "leaving", now())

    shutil.copytree(paths.config_dir, tmp_path / "new", ignore=shutil.ignore_patterns("broker"))
    monkeypatch.setenv("FLEETTRIO_HOME", str(tmp_path / "new"))
    moved = resolve_paths(os.environ)
    files_of(moved).folder.mkdir(mode=0o700)
    for file in filter(os.path.exists, files.portable_files):
        shutil.copy(file, files_of(moved).folder)
    gone = {"server_folder": "/gone/sbin", "erlang_folder": "/gone/bin"}
    files_of(moved).write_settings(msgspec.structs.replace(files.read_settings(), **gone))
    with foreground_supervisor() as supervisor:
        wait_for_broker(moved)
        children = read_record(files_of(moved)).processes
        Client(moved).close()
        for user in ("staying", "admin"):
            Client(moved, user).close()
        del before["leaving"]
        assert find_broker(moved).list_logins() == before
        rebuilt = json.loads(files_of(moved).logins_file.read_bytes())
        assert {"name": "leads"} in rebuilt["vhosts"]
        assert rebuilt["policies"] == json.loads(saved)["policies"] != []
    assert supervisor.returncode == 0, "SIGTERM is a clean stop"
    assert not any(map(is_running, children))


def test_interrupted_first_start_is_repeated_and_unsaved_logins_are_read_after_a_crash(shared_home):
    paths = shared_home
    files = files_of(paths)
    stop_broker(paths)
    shutil.rmtree(files.data_folder, ignore_errors=True)
    with foreground_supervisor() as supervisor:
        wait_until(
            "the database is being created",
            lambda: any(files.folder.glob("data/*/*.DAT")) or any(files.folder.glob("data/*/coordination")),
            3 * BOUND_S,
        )
        os.kill(read_record(files).processes[-1], signal.SIGKILL)
        supervisor.wait(BOUND_S)

    with foreground_supervisor() as supervisor:
        wait_for_broker(paths)
        Client(paths).close()
        member(paths, "unsaved")
        evaluate(paths, "catch mnesia:sync_log(), ok.")
        before = find_broker(paths).list_logins()
        children = read_record(files).processes
        os.kill(children[-1], signal.SIGKILL)
        assert supervisor.wait(BOUND_S) == FAILED
    assert not any(map(is_running, children))

    saved = files.logins_file.read_bytes()
    files.logins_file.unlink()
    if not any(files.data_folder.glob("*/rabbit_user.DCD")):  # Khepri
        with pytest.raises(BrokerNodeError):
            ensure_logins_saved(files, files.read_settings())
        return
    ensure_logins_saved(files, files.read_settings())
    assert json.loads(files.logins_file.read_bytes())["permissions"] == json.loads(saved)["permissions"]
    shutil.rmtree(files.data_folder)
    start_broker(paths)
    assert find_broker(paths).list_logins() == before
    Client(paths, "unsaved").close()


def test_orphaned_node_is_replaced_and_certificate_renewed_without_dropping_connections(paths):
    files, killed = files_of(paths), broker_pid(paths)
    orphans = read_record(files).processes
    os.kill(killed, signal.SIGKILL)
    wait_until("the supervisor has exited", lambda: not is_running(killed))
    set_up_broker(None, None)  # the orphan's port does not count as in use
    clock, lines = [dt.datetime.now(dt.UTC) - SERVER_LIFE + RENEW_BEFORE / 2], []
    supervisor = Supervisor(paths, lines.append, lambda: clock[0])

    def serial():
        with Client(paths) as fresh:
            return fresh.serial

    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(supervisor.run)
        try:
            wait_for_broker(paths)
            assert not any(map(is_running, orphans))
            with Client(paths) as client:
                clock[0] = dt.datetime.now(dt.UTC)
                wait_until("new connections get the new certificate", lambda: serial() != client.serial)
                assert client.publish("fleet.msg", "nobody", properties()) == "ack"
        finally:
            supervisor.stop()
        result.result()
