"""Units, as read by the real systemd, and launchd agents."""

import os
import plistlib
import shlex
import signal
import subprocess

import msgspec
import pytest

from fleettrio._util.processes import arguments_of, environment_of
from fleettrio.bridge.amq.root import Root
from fleettrio.config.paths import resolve_paths
from fleettrio.deploy.broker.settings import files_of
from fleettrio.deploy.services.catalogue import describe_service
from fleettrio.deploy.services.courier import has_rendezvous
from fleettrio.deploy.services.launchd import Launchd
from fleettrio.deploy.services.manager import ROLES, ManagerError, State
from fleettrio.deploy.services.systemd import Systemd
from fleettrio.errors import ConfigError
from fleettrio.testing.waiting import wait_until
from tests.support.service_manager import FakeLaunchd
from tests.support.user_systemd import user_systemd

AWKWARD = "a b %h 100% $HOME ${HOME} \"q\" 'r' \\n ; é <&>"
LIVE = [pytest.param(Systemd, marks=pytest.mark.needs_root), Launchd]


@pytest.fixture
def fake(tmp_path):
    fake = FakeLaunchd(tmp_path)
    fake.create()
    yield fake
    fake.kill_all()


@pytest.fixture
def env(fake, tmp_path):
    return fake.env | {"XDG_RUNTIME_DIR": str(tmp_path), "FLEETTRIO_HOME": str(tmp_path / AWKWARD)}


@pytest.fixture
def systemd(env, tmp_path):
    """Run a real manager, and make `env` select it."""
    with user_systemd(tmp_path) as manager:
        command = shlex.join([*manager.in_session, "/bin/systemctl"])
        manager.program("systemctl", f'#!/bin/sh\nexec {command} "$@"\n')
        env.update(manager.env)
        yield manager


def describe(role, env):
    return describe_service(role, resolve_paths(env), env)


def test_systemd_accepts_every_unit_without_a_warning(env):
    manager = Systemd(resolve_paths(env), env)
    manager.file("daemon").parent.mkdir(parents=True)
    for role in ROLES:
        manager.file(role).write_bytes(manager.render(describe(role, env)))
    command = ["systemd-analyze", "--user", "verify", *map(manager.file, ROLES)]
    result = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stdout, result.stderr) == (0, "", "")


@pytest.mark.needs_root
@pytest.mark.parametrize("folder", ["a b %h", "$x ${y} $$"])
def test_systemd_passes_awkward_paths_and_values_unchanged(env, systemd, tmp_path, folder):
    (program := tmp_path / folder / "sleep").parent.mkdir()
    program.symlink_to("/bin/sleep")
    service = msgspec.structs.replace(describe("daemon", env), argv=(str(program), "600"))
    service.log.parent.mkdir(parents=True)
    manager = Systemd(resolve_paths(env), env)
    manager.install(service)
    assert systemd.enabled() == [manager.name("daemon")]
    manager.start("daemon")
    pid = manager.state("daemon").pid
    wait_until("the program runs", lambda: tuple(arguments_of(pid)) == service.argv)
    assert environment_of(pid).items() >= service.env.items()
    assert os.readlink(f"/proc/{pid}/fd/1") == str(service.log)


@pytest.mark.parametrize("role", ROLES)
def test_plist_holds_the_command_and_only_the_daemon_abandons_its_children(env, role):
    service = describe(role, env)
    job = plistlib.loads(Launchd(resolve_paths(env), env).render(service))
    assert (tuple(job["ProgramArguments"]), job["EnvironmentVariables"]) == (service.argv, service.env)
    assert (job["RunAtLoad"], job["KeepAlive"]) == (True, {"SuccessfulExit": False})
    assert job["AbandonProcessGroup"] == (role == "daemon")


def test_service_records_the_home_and_tools_but_no_identity_or_api_key(env):
    carried = {"RABBITMQ_SBIN": "/opt/rabbit/sbin", "FLEETTRIO_LOG_LEVEL": "debug"}
    dropped = {"FLEETTRIO_TOKEN": "t", "ANTHROPIC_API_KEY": "k", "TMUX": "x"}
    recorded = describe("broker", env | carried | dropped | {"PATH": ".::/opt/bin:/opt/bin"}).env
    assert recorded.items() >= carried.items()
    assert not recorded.keys() & dropped.keys()
    folders = recorded["PATH"].split(":")
    assert (folders[0], folders.count("/opt/bin"), "." in folders, "/usr/bin" in folders) == (
        "/opt/bin",
        1,
        False,
        True,
    )


def test_broker_has_the_same_log_with_and_without_a_service(env):
    assert describe("broker", env).log == files_of(resolve_paths(env)).log_file


def test_service_of_the_default_home_selects_it_whatever_the_managers_environment(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    paths, recorded = resolve_paths({}), describe("daemon", {}).env
    for name in ("XDG_STATE_HOME", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, recorded[name])
    assert resolve_paths({"FLEETTRIO_HOME": "/other", **recorded}) == paths


@pytest.mark.parametrize("kind", [Systemd, Launchd])
def test_each_home_and_role_has_its_own_file(env, kind):
    homes = [resolve_paths({"FLEETTRIO_HOME": home}) for home in ("/a/home", "/b/home")]
    assert len({kind(paths, env).file(role) for paths in homes for role in ROLES}) == 6


@pytest.mark.parametrize("kind", [Systemd, Launchd])
@pytest.mark.parametrize("value", ["a\x01b", "\udcff"])
def test_value_that_a_file_cannot_hold_is_refused(env, kind, value):
    manager = kind(resolve_paths(env), env)
    with pytest.raises(ConfigError):
        manager.install(describe("daemon", env | {"RABBITMQ_SBIN": value}))
    assert manager.installed() == []


@pytest.mark.parametrize("kind", LIVE)
def test_service_that_the_manager_refuses_is_not_left_installed(env, fake, request, kind):
    if kind is Systemd:
        request.getfixturevalue("systemd").lose_power()
    manager = kind(resolve_paths(env), env)
    fake.unreachable.touch()
    with pytest.raises(ManagerError):
        manager.install(describe("daemon", env))
    assert (manager.installed(), bool(manager.problem())) == ([], True)


def test_real_systemctl_without_a_session_is_reported_as_unreachable(tmp_path):
    env = {"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path), "FLEETTRIO_HOME": str(tmp_path)}
    assert Systemd(resolve_paths(env), env | {"PATH": "/usr/bin:/bin"}).problem()
    assert Systemd(resolve_paths(env), env | {"PATH": str(tmp_path)}).problem()


@pytest.mark.parametrize("kind", LIVE)
def test_service_life_cycle(env, request, tmp_path, kind):
    if kind is Systemd:
        request.getfixturevalue("systemd")
    manager = kind(resolve_paths(env), env)
    service = msgspec.structs.replace(describe("daemon", env), argv=("/bin/sleep", "600"), log=tmp_path / "log")
    assert (manager.problem(), manager.is_current(service)) == ("", False)
    manager.install(service)
    assert (manager.is_current(service), manager.state("daemon")) == (True, State("stopped"))
    manager.start("daemon")
    running = manager.state("daemon")
    manager.start("daemon")
    assert manager.state("daemon") == running
    assert (running.name, manager.file("daemon").stat().st_mode & 0o777) == ("running", 0o600)
    os.kill(running.pid, signal.SIGKILL)
    wait_until("the service has failed", lambda: manager.state("daemon") == State("failed"))
    manager.start("daemon")
    assert manager.state("daemon").name == "running"
    for _ in range(2):
        manager.stop("daemon")
    assert manager.state("daemon") == State("stopped")
    manager.remove("daemon")
    assert (manager.installed(), list(tmp_path.glob(".config/**/*.service"))) == ([], [])


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_rendezvous_is_found_in_every_encoding_that_the_bridge_reads(tmp_path, encoding):
    root = Root(tmp_path)
    root.settings_file.parent.mkdir(exist_ok=True)
    root.settings_file.write_text('rendezvous = "https://rendezvous.example"\n', encoding)
    assert has_rendezvous(root)
