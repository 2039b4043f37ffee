"""`up --with-broker`, `restart` and `service`, with real daemons and a real managed broker under a real systemd."""

import os
import pty
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from fleettrio._util.locks import lock_holder
from fleettrio._util.processes import environment_of, is_running
from fleettrio.cli.admin.managed_broker import broker_pid
from fleettrio.client.connection import ConnectionLost, DaemonMissing
from fleettrio.errors import FAILED, NO_BROKER, STOPPED, USAGE
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND, Host, clean_environment, end_process
from fleettrio.testing.rendezvous import BRIDGE, RendezvousProcess
from fleettrio.testing.waiting import BOUND_S, wait_until
from tests.support import fork_server
from tests.support.e2e.calls import attach
from tests.support.e2e.machines import free_port
from tests.support.user_systemd import commands_run, unit_of, user_systemd

pytestmark = pytest.mark.needs_root

PROFILE = """
[[profile]]
name = "coder"
command = ["sh", "-c", "echo $$ > agent.pid; exec {python} -P -m fleettrio.demo.worker --log log --hold hold"]
cwd = "{work}"
harness = "script"
"""
BROKER_S = 180


@pytest.fixture(scope="module")
def session():
    """A manager, and the pid and socket of a server that forks commands in its login session."""
    with tempfile.TemporaryDirectory(prefix="ft-", dir="/tmp") as home, user_systemd(Path(home)) as manager:
        channel, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        command = [*manager.in_session, sys.executable, "-P", fork_server.__file__, str(theirs.fileno())]
        with theirs:
            server = subprocess.Popen(command, env=clean_environment() | manager.env, pass_fds=[theirs.fileno()])
        with channel, server, commands_run(()):
            yield manager, server.pid, channel
            server.kill()


@pytest.fixture
def systemd(session, monkeypatch):
    manager, server, channel = session
    channel_for = staticmethod(lambda words, _: channel if words[0] == "fleettrio" else None)
    monkeypatch.setattr(fork_server.ForkingPopen, "channel_for", channel_for)
    manager.reset(spared=server)
    manager.boot()
    return manager


@pytest.fixture
def desk(systemd):
    host = Host(
        "desk",
        systemd.home / "my 100% $home",
        clean_environment() | systemd.env,
    )
    host.configure(more=PROFILE.format(python=sys.executable, work=systemd.home))
    return host


def daemon_pid(host):
    return lock_holder(host.paths.store) or 0


def services(host):
    return {each["role"]: each for each in host.cli("service", "status", "--json").json()["services"]}


def states(host):
    return {role: each["state"] for role, each in services(host).items()}


def run(host, *arguments):
    result = host.cli(*arguments, limit_s=BROKER_S)
    assert result.code == 0, result.text + result.err


def up_with_broker(host):
    run(host, "up", "--with-broker", "--port", str(free_port()))


def is_connected(host):
    try:
        return host.status().broker == "connected"
    except DaemonMissing, ConnectionLost:
        return False


def test_agent_survives_restart_takeover_and_removal_of_the_service(desk, systemd):
    desk.ok("up")
    desk.ok("spawn", "coder", "--name", "worker")
    agent, seen = int((systemd.home / "agent.pid").read_text()), {0, daemon_pid(desk)}
    for command in (["restart"], ["service", "install"], ["restart"]):
        desk.ok(*command)
        assert daemon_pid(desk) not in seen
        seen.add(daemon_pid(desk))
        desk.ok("send", "worker", "still there?", "--wait")
    assert services(desk)["daemon"]["pid"] == daemon_pid(desk)

    desk.ok("service", "uninstall")
    assert (daemon_pid(desk), systemd.enabled(), states(desk)) == (0, [], {"daemon": "not-installed"})
    desk.ok("up")
    desk.ok("send", "worker", "still there?", "--wait")
    assert is_running(agent)


def test_manager_restarts_a_killed_daemon_and_is_used_by_install_up_down_and_uninstall(desk, systemd):
    (systemd.home / ".profile").write_text("export API_KEY=from-profile\n")
    desk.ok("service", "install")
    pid, report = daemon_pid(desk), desk.ok("service", "status", "--json").json()
    assert (report["starts_at_boot"], report["problem"], report["services"][0]["pid"]) == (True, "", pid)
    desk.ok("spawn", "coder", "--name", "worker")
    agent = int((systemd.home / "agent.pid").read_text())
    assert environment_of(agent)["API_KEY"] == "from-profile"

    os.kill(pid, signal.SIGKILL)
    wait_until("systemd has restarted the daemon", lambda: daemon_pid(desk) not in (0, pid))
    desk.ok("up")
    desk.ok("send", "worker", "still there?", "--wait")
    assert is_running(agent)

    pid = daemon_pid(desk)
    desk.ok("service", "install")
    assert daemon_pid(desk) == pid
    assert desk.cli("service", "install", env={"FLEETTRIO_LOG_LEVEL": "debug"}).code == 0
    assert environment_of(daemon_pid(desk))["FLEETTRIO_LOG_LEVEL"] == "debug"

    desk.ok("down")
    assert (states(desk), desk.cli("service", "status").code) == ({"daemon": "stopped"}, FAILED)
    desk.ok("up")
    assert services(desk)["daemon"]["pid"] == daemon_pid(desk) != 0
    desk.ok("uninstall", "--yes")
    assert (daemon_pid(desk), systemd.enabled(), list(systemd.units.glob("*.service"))) == (0, [], [])


def test_unreachable_manager_installs_nothing_and_does_not_block_other_commands(desk, systemd):
    desk.ok("up")
    pid = daemon_pid(desk)
    systemd.lose_power()
    assert (desk.cli("service", "install").code, daemon_pid(desk), systemd.units.exists()) == (FAILED, pid, False)

    systemd.boot()
    desk.ok("service", "install")
    systemd.lose_power()
    assert states(desk) == {"daemon": "unknown"}
    desk.ok("restart")
    desk.ok("service", "uninstall")
    assert (systemd.enabled(), list(systemd.units.glob("*.service"))) == ([], [])


def test_install_without_a_terminal_warns_about_logouts_and_proceeds(desk, systemd):
    systemd.refuses_lingering.touch()
    desk.ok("up")
    pid = daemon_pid(desk)
    assert "enable-linger" in desk.ok("service", "install").err
    assert services(desk)["daemon"]["pid"] == daemon_pid(desk) != pid
    assert desk.ok("service", "status", "--json").json()["starts_at_boot"] is False
    assert "enable-linger" in desk.ok("service", "install").err
    desk.ok("service", "uninstall")
    assert "enable-linger" in desk.ok("service", "install").err  # nothing was running


@pytest.mark.parametrize(("options", "typed", "code"), [([], b"n\n", STOPPED), ([], b"y\n", 0), (["--yes"], b"n\n", 0)])
def test_install_at_a_terminal_asks_before_a_running_host_depends_on_a_login(desk, systemd, options, typed, code):
    systemd.refuses_lingering.touch()
    desk.ok("up")
    pid = daemon_pid(desk)
    controller, terminal = pty.openpty()
    with open(controller, "wb", buffering=0) as keyboard, open(terminal, "rb") as stdin:
        keyboard.write(typed)
        env = {**desk.env, "FLEETTRIO_TOKEN": desk.operator_token}
        done = subprocess.run([*COMMAND, "service", "install", *options], env=env, stdin=stdin, capture_output=True)
    assert (done.returncode, b"enable-linger" in done.stderr) == (code, True)
    assert (daemon_pid(desk) != pid, systemd.units.exists()) == (code == 0, code == 0)


def test_install_waits_until_a_connected_host_has_connected_again(systemd, broker):
    with Fleet(broker, "laptop", env=systemd.env, folder=systemd.home) as fleet:
        laptop = fleet["laptop"]
        laptop.stop()
        run(laptop, "up", "--wait-ready")
        (overrides := systemd.units / f"{services(laptop)['daemon']['name']}.d").mkdir(parents=True)
        (overrides / "network.conf").write_text("[Service]\nPrivateNetwork=yes\n")
        assert laptop.cli("service", "install").code == NO_BROKER

        (overrides / "network.conf").unlink()
        run(laptop, "service", "uninstall")
        assert laptop.paths.down_marker.exists()  # or an ssh link would start the daemon again
        run(laptop, "up", "--wait-ready")
        assert not laptop.paths.down_marker.exists()
        run(laptop, "service", "install")
        assert is_connected(laptop)


def test_service_that_fails_to_start_is_reported(desk):
    desk.ok("service", "install")
    desk.ok("down")
    desk.paths.key_file.write_text("damaged")
    assert desk.cli("up").code == FAILED
    wait_until("the service is shown as failed", lambda: states(desk) == {"daemon": "failed"})


def test_refused_commands_leave_the_daemon_running(desk, systemd):
    desk.ok("up")
    pid = daemon_pid(desk)
    token = attach(desk, "reader", takes="pull")
    for command in ("restart", "up --with-broker", "service install", "service uninstall"):
        assert desk.cli(*command.split(), token=token).code == FAILED
    for command in ("up --port 5671", "up --advertise a", "up --with-broker --foreground"):
        assert desk.cli(*command.split()).code == USAGE
    assert desk.cli("restart", "--with-broker").code == FAILED
    desk.configure(more="no_such_key = 1")
    assert desk.cli("restart").code == FAILED
    assert (daemon_pid(desk), systemd.enabled()) == (pid, [])


def test_courier_service_takes_over_and_is_removed_with_the_rendezvous(desk, systemd):
    def bridge(*arguments):
        subprocess.run([*BRIDGE, *arguments], env=desk.env, check=True)

    def start_courier(*arguments):
        process = subprocess.Popen([*BRIDGE, "run", *arguments], env=desk.env, stderr=subprocess.DEVNULL)
        wait_until("the courier polls", alive.exists)
        return process

    desk.ok("init")
    alive = desk.paths.default_bridge_root / "bridge" / "alive"
    (folder := systemd.home / "rendezvous").mkdir()
    with RendezvousProcess(folder) as rendezvous:
        bridge("init", "--rendezvous", rendezvous.url, "--ca-file", str(rendezvous.ca_file))
        restricted = start_courier("--allow-source-host", "far")
        try:
            assert (desk.cli("service", "install").code, restricted.poll(), systemd.enabled()) == (FAILED, None, [])
        finally:
            end_process(restricted)
        manual = start_courier()
        try:
            desk.ok("service", "install")
            assert manual.poll() == 0
        finally:
            end_process(manual)
        wait_until("the service polls", alive.exists)
        assert states(desk) == {"daemon": "running", "courier": "running"}

        courier = services(desk)["courier"]["pid"]
        bridge("init", "--rendezvous", "")
        desk.ok("service", "install")
        assert (states(desk), is_running(courier)) == ({"daemon": "running"}, False)


def test_courier_uses_the_login_shells_proxy_and_install_warns_of_any_other(desk, systemd):
    desk.ok("init")
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        address = f"http://user:secret@127.0.0.1:{proxy.getsockname()[1]}"
        (profile := systemd.home / ".profile").write_text(f"export HTTPS_PROXY=http://127.0.0.1:{free_port()}\n")
        subprocess.run([*BRIDGE, "init", "--rendezvous", "https://rendezvous.invalid"], env=desk.env, check=True)
        desk.env["HTTPS_PROXY"] = address
        warnings = desk.ok("service", "install").err
        assert ("HTTPS_PROXY" in warnings, "secret" in warnings) == (True, False)

        profile.write_text(f"export HTTPS_PROXY={address}\n")
        assert "HTTPS_PROXY" not in desk.ok("service", "install").err
        proxy.settimeout(BOUND_S)
        with proxy.accept()[0] as courier:
            assert courier.recv(100).startswith(b"CONNECT rendezvous.invalid:443 ")
    assert not any("secret" in file.read_text() for file in systemd.units.glob("*.service"))


def test_up_down_and_restart_cover_the_managed_broker(desk, systemd):
    systemd.lingering.touch()
    desk.ok("up")
    up_with_broker(desk)
    assert systemd.show(unit_of(broker_pid(desk.paths)), "OOMPolicy") == "continue"
    assert is_connected(desk)
    daemon, broker = daemon_pid(desk), broker_pid(desk.paths)
    run(desk, "up", "--with-broker")
    assert (daemon_pid(desk), broker_pid(desk.paths)) == (daemon, broker)
    run(desk, "restart", "--wait-ready")
    run(desk, "down", "--keep-broker")
    assert (daemon_pid(desk), broker_pid(desk.paths)) == (0, broker)

    run(desk, "service", "install")
    assert services(desk)["broker"]["pid"] == broker_pid(desk.paths) != broker
    broker = broker_pid(desk.paths)
    run(desk, "restart", "--with-broker", "--wait-ready")
    assert services(desk)["broker"]["pid"] == broker_pid(desk.paths) != broker
    run(desk, "uninstall", "--purge", "--yes")
    assert (broker_pid(desk.paths), desk.paths.config_dir.exists()) == (0, False)


def test_units_bring_the_fleet_back_with_its_queued_messages_after_everything_is_killed(desk, systemd):
    desk.ok("service", "install")
    up_with_broker(desk)
    assert states(desk) == {"broker": "running", "daemon": "running"}
    laptop = Host("laptop", systemd.home / "laptop", desk.env)
    run(laptop, "join", desk.ok("invite", "laptop").text.strip())
    run(laptop, "service", "install")
    tokens = {host: attach(host, "reader", takes="pull") for host in (desk, laptop)}
    wait_until("desk knows the reader", lambda: desk.agent("reader@laptop"))
    desk.ok("send", "reader@desk", "queued in the store")
    run(laptop, "down")
    desk.ok("send", "reader@laptop", "queued in the broker")

    systemd.lose_power()
    systemd.boot()

    wait_until("both hosts are connected", lambda: is_connected(desk) and is_connected(laptop), BROKER_S)
    for host, text in ((desk, "queued in the store"), (laptop, "queued in the broker")):
        assert host.ok("inbox", "--take", "--wait", "30", token=tokens[host]).text.count(text) == 1
