"""Start and stop the daemon and the managed broker, through their services if those are installed."""

import contextlib
import os
import pathlib
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping

from fleettrio._util.environment import AUTOSTART, COMMAND_PREFIX, LOGIN_PROBLEM, inheritable
from fleettrio._util.locks import lock_holder, lock_path, try_lock
from fleettrio._util.logfile import log_tail
from fleettrio._util.login_shell import LOGIN_LIMIT_S, login_environment
from fleettrio._util.processes import has_open, wait_for_exit
from fleettrio._util.systemd import scope_prefix
from fleettrio.cli.common.connect import try_connect
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.output import ProgressLine, note, warn, warn_ignored
from fleettrio.client.connection import Client, ConnectionLost
from fleettrio.config.paths import Paths, resolve_paths
from fleettrio.config.programs import configured_programs
from fleettrio.config.settings import load_config
from fleettrio.deploy.broker.admin import find_broker
from fleettrio.deploy.broker.settings import files_of
from fleettrio.deploy.services.catalogue import describe_service, log_file, platform_manager
from fleettrio.deploy.services.manager import Manager
from fleettrio.errors import BrokerUnavailable, FleetTrioError
from fleettrio.identity.private_files import make_private_folder
from fleettrio.schema import Done, Empty

START_TIMEOUT_S = 30.0
POLL_S = 0.05
_STOP_TIMEOUT_S = 30.0
_SERVICE_POLL_S = 0.25
_AGENT_SETTING = re.compile(r"\w+(_API_KEY|AUTH_TOKEN|_BASE_URL)|(?i:https?_proxy|all_proxy)")
"""Variables that decide whether an agent can reach its model."""


def daemon_environment(env: Mapping[str, str]) -> dict[str, str]:
    """Return the daemon's environment, without the identity of the caller that starts it."""
    own = {name: value for name, value in inheritable(env).items() if not name.startswith(COMMAND_PREFIX)}
    return own | {name: env[name] for name in ("FLEETTRIO_FAILPOINT", LOGIN_PROBLEM) if name in env}


def _service_manager(paths: Paths, *, warns: bool = False) -> Manager | None:
    """Return the manager if this home's services are installed and it is reachable."""
    manager = platform_manager(paths, os.environ)
    if "daemon" not in manager.installed():
        return None
    if problem := manager.problem():
        if warns:
            warn(f"not using the installed services, because {problem}")
        return None
    return manager


def start_daemon(paths: Paths, *, keep_env: bool = False) -> Client:
    """Start the daemon in the background unless it is running, and connect to it. Raise `FleetTrioError` on failure."""
    make_private_folder(paths.state_dir)
    manager = _service_manager(paths, warns=True)
    if manager and keep_env:
        warn_ignored("--keep-env", "because the daemon runs as a service")
    env = os.environ if manager or keep_env else _login_environment()
    # The lock serialises concurrent `up` commands, which would otherwise start two competing daemons.
    lock_fd = os.open(paths.state_dir, os.O_RDONLY | os.O_CLOEXEC)
    try:
        with ProgressLine() as line:
            deadline = time.monotonic() + START_TIMEOUT_S + LOGIN_LIMIT_S
            while not try_lock(lock_fd) and time.monotonic() < deadline:
                line.show("waiting for another command to start the daemon")
                time.sleep(POLL_S)
        return try_connect() or _launch(paths, manager, env)
    finally:
        os.close(lock_fd)


def _login_environment() -> dict[str, str]:
    config = load_config(os.environ)
    programs = [program for _, program, _ in configured_programs(config)]
    programs += (profile.command[0] for profile in config.profiles if profile.sandbox)
    with ProgressLine() as line:
        line.show("reading your login shell's environment")
        env = login_environment(os.environ, programs)
    lost = [name for name, value in os.environ.items() if _AGENT_SETTING.fullmatch(name) and env.get(name, "") != value]
    if lost and config.profiles and AUTOSTART not in os.environ:
        warn(f"spawned agents do not get this terminal's {', '.join(sorted(lost))}")
        note("hint: export such variables in your shell's start-up file, or run `fleettrio restart --keep-env`")
    return env


def _launch(paths: Paths, manager: Manager | None, env: Mapping[str, str]) -> Client:
    log = paths.log_file
    with open(os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600), "ab") as output:
        offset = output.tell()
        if manager:
            manager.start("daemon")
            limit_s = START_TIMEOUT_S + LOGIN_LIMIT_S  # the service reads the login shell first
            return _await_daemon(log, offset, lambda: "" if manager.state("daemon").pid else "as a service", limit_s)
        # -P prevents imports from the current directory.
        daemon = subprocess.Popen(
            [*scope_prefix(env), sys.executable, "-P", "-m", "fleettrio", "up", "--foreground"],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env=daemon_environment(env),
            start_new_session=True,
        )
    return _await_daemon(log, offset, lambda: "" if daemon.poll() is None else f"with code {daemon.returncode}")


def _await_daemon(
    log: pathlib.Path, offset: int, exit_detail: Callable[[], str], limit_s: float = START_TIMEOUT_S
) -> Client:
    """Connect to a starting daemon. `exit_detail` returns an empty string for as long as its process runs."""
    started = time.monotonic()
    with ProgressLine() as line:
        while (waited := time.monotonic() - started) < limit_s:
            if client := try_connect():
                return client
            if detail := exit_detail():
                line.clear()
                for text in log_tail(log, offset=offset).splitlines():
                    note(text)
                raise FleetTrioError(
                    f"the daemon exited during start-up {detail}", hint="fleettrio doctor, or fleettrio logs"
                )
            line.show(f"starting ({waited:.0f} s)")
            time.sleep(POLL_S)
    raise FleetTrioError(f"the daemon did not respond within {limit_s:.0f} s", hint="fleettrio logs")


def stop_daemon() -> str:
    """Stop the daemon and wait for its process to exit.

    Return its shutdown summary, or an empty string if it was not running. Raise `FleetTrioError` on timeout.
    """
    # Ask the daemon first, even if it is a service: it checks who the caller is, and returns a summary.
    pid, detail = _request_stop()
    if pid:
        wait_for_stop("the daemon", pid)
    paths = resolve_paths(os.environ)
    if manager := _service_manager(paths):
        require_operator(paths)
        manager.stop("daemon")
    return (detail or "the daemon has stopped") if pid else ""


def keep_down(paths: Paths) -> None:
    """Keep the far end of an ssh link from starting the daemon. The next start ends that."""
    if paths.fleet_file.exists():
        with contextlib.suppress(OSError):  # a full disk must not prevent the rest of the stop
            paths.down_marker.touch(0o600)


def wait_for_stop(program: str, pid: int) -> None:
    """Wait for a process that was asked to stop. Raise `FleetTrioError` on timeout."""
    with ProgressLine() as line:
        line.show("stopping")
        if not wait_for_exit(pid, _STOP_TIMEOUT_S):
            raise FleetTrioError(
                f"{program} (process {pid}) is still running after {_STOP_TIMEOUT_S:.0f} s",
                hint=f"wait, or run `kill -9 {pid}`",
            )


def _request_stop() -> tuple[int, str]:
    """Ask the daemon to stop, and return its pid and its summary. The pid is 0 if no daemon is running."""
    if client := try_connect(warns=False):
        with client:
            try:
                done: Done = client.call("down", Empty())
            except ConnectionLost:  # the daemon exited before responding
                return client.welcome.pid, ""
            return client.welcome.pid, done.detail
    paths = resolve_paths(os.environ)
    pid = lock_holder(paths.store)
    if pid is None:
        return 0, ""
    require_operator(paths)
    # A daemon in a container records a pid that names some other process here.
    if not pid or not has_open(pid, os.path.realpath(lock_path(paths.store))):
        message = f"a daemon that does not respond on {paths.socket} has locked {paths.store}"
        raise FleetTrioError(message, hint="stop it where it runs, which may be a container")
    os.kill(pid, signal.SIGTERM)
    return pid, ""


def start_managed_broker(paths: Paths) -> None:
    """Start this home's managed broker, if it has one, and wait until it is ready."""
    if find_broker(paths) is None:
        return
    from fleettrio.cli.admin.managed_broker import broker_pid, check_data, start_broker, wait_for_broker

    manager = None if broker_pid(paths) else _service_manager(paths)
    if manager is None:
        start_broker(paths)
        return
    check_data(files_of(paths))  # the service would exit too soon to report this
    if "broker" not in manager.installed():  # the broker was added after `service install`
        manager.install(describe_service("broker", paths, os.environ))
    manager.start("broker")
    while not broker_pid(paths):
        if not manager.state("broker").pid:
            raise BrokerUnavailable("the broker exited during start-up", hint=f"see {log_file(paths, 'broker')}")
        time.sleep(_SERVICE_POLL_S)
    wait_for_broker(paths)


def stop_managed_broker(paths: Paths) -> bool:
    """Stop this home's managed broker, if it has one. Return whether it was running."""
    if not files_of(paths).folder.exists():  # not `find_broker`: damaged settings must not keep it running
        return False
    from fleettrio.cli.admin.managed_broker import broker_pid, stop_broker

    require_operator(paths)
    was_running = bool(broker_pid(paths))
    if manager := _service_manager(paths):
        manager.stop("broker")
    stop_broker(paths)
    return was_running
