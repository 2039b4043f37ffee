"""`up`, `down` and `demo`: start and stop the daemon, or run a temporary fleet."""

from __future__ import annotations

import fcntl
import os
import pathlib
import signal
import subprocess
import sys
import time
from collections.abc import Mapping

import click

from fleettrio.cli.common.connect import try_connect
from fleettrio.cli.common.fleet_view import format_broker
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.output import ProgressLine, echo, note, print_error, warn_ignored
from fleettrio.client.connection import Client, ConnectionLost
from fleettrio.config.paths import Paths, make_run_dir, resolve_paths
from fleettrio.config.settings import load_config
from fleettrio.environment import inheritable, login_environment
from fleettrio.errors import FAILED, NO_BROKER, FleetTrioError
from fleettrio.identity.private_files import make_private_folder
from fleettrio.processes import has_open
from fleettrio.schema import KEPT_OFF, Done, Empty, Status
from fleettrio.store.lock import lock_holder, lock_path

__all__ = ("daemon_environment", "demo", "down", "stop_daemon", "up")

_START_TIMEOUT_S = 30.0
_STOP_TIMEOUT_S = 30.0
_POLL_S = 0.05
_LOG_LINES = 12


@click.command(
    epilog="\b\nExamples:\n  fleettrio up\n  fleettrio up --wait-ready && fleettrio send worker@beta hello\n"
    "  fleettrio up --foreground",
)
@click.option(
    "--foreground", "-f", is_flag=True, help="Run in the foreground and log to the terminal (for service managers)."
)
@click.option("--wait-ready", is_flag=True, help="Also wait for the broker connection; exit with 8 if it fails.")
@click.option("--keep-env", is_flag=True, help="Give the daemon this shell's environment instead of a login shell's.")
def up(foreground: bool, wait_ready: bool, keep_env: bool) -> int:
    """Start the daemon on this host.

    Returns once the daemon accepts local connections. Does nothing if it is already running.
    """
    paths = load_config(os.environ).paths
    make_run_dir(paths)
    if foreground:
        # Imported lazily: only foreground mode needs Trio and the rest of the daemon.
        from fleettrio.daemon import main as run_daemon

        return run_daemon()
    with ProgressLine() as line:
        client = try_connect()
        was_running = client is not None
        if client is None:
            client = _start(paths, line, os.environ if keep_env else login_environment(os.environ))
        if client is None:
            return FAILED
        with client:
            line.clear()
            state = "is already running" if was_running else "is up"
            echo(f"fleettrio {state} on {client.welcome.host} (process {client.welcome.pid})")
            if was_running and keep_env:
                warn_ignored("--keep-env", "because the daemon is already running")
            status: Status = client.call("status", Empty())
            if status.out_of_date:
                note(f"{status.out_of_date}: run `fleettrio down`, then `fleettrio up`")
            if wait_ready:
                return _wait_ready(client, line)
            if status.broker == KEPT_OFF:
                note(f"broker: {format_broker(status)}; run `fleettrio doctor` for details")
            return 0


def daemon_environment(env: Mapping[str, str]) -> dict[str, str]:
    """Return the daemon's environment, without the identity of the caller that starts it."""
    return inheritable(env) | {name: env[name] for name in ("FLEETTRIO_FAILPOINT",) if name in env}


def _start(paths: Paths, line: ProgressLine, env: Mapping[str, str]) -> Client | None:
    """Start the daemon in the background and connect to it. On failure, print an error and return None."""
    make_private_folder(paths.state_dir)
    # The lock serialises concurrent `up` commands, which would otherwise start two competing daemons.
    lock_fd = os.open(paths.state_dir, os.O_RDONLY | os.O_CLOEXEC)
    try:
        deadline = time.monotonic() + _START_TIMEOUT_S
        while not _try_lock(lock_fd) and time.monotonic() < deadline:
            line.show("waiting for another command to start the daemon")
            time.sleep(_POLL_S)
        return try_connect() or _launch(paths, line, env)
    finally:
        os.close(lock_fd)


def _try_lock(lock_fd: int) -> bool:
    """Try to lock the directory. Closing the descriptor releases the lock."""
    try:
        fcntl.flock(lock_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _launch(paths: Paths, line: ProgressLine, env: Mapping[str, str]) -> Client | None:
    log = paths.log_file
    with open(os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600), "ab") as output:
        offset = output.tell()
        # -P prevents imports from the current directory.
        daemon = subprocess.Popen(
            [sys.executable, "-P", "-m", "fleettrio", "up", "--foreground"],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env=daemon_environment(env),
            start_new_session=True,
        )
    started = time.monotonic()
    while (waited := time.monotonic() - started) < _START_TIMEOUT_S:
        client = try_connect()
        if client is not None:
            return client
        if daemon.poll() is not None:
            line.clear()
            _print_log(log, offset)
            print_error(
                f"the daemon exited during start-up with code {daemon.returncode}", f"fleettrio doctor; log: {log}"
            )
            return None
        line.show(f"starting ({waited:.0f} s)")
        time.sleep(_POLL_S)
    line.clear()
    print_error(f"the daemon (process {daemon.pid}) did not respond within {_START_TIMEOUT_S:.0f} s", f"see {log}")
    return None


def _print_log(log: pathlib.Path, offset: int) -> None:
    """Print the last lines that the daemon logged after byte `offset`."""
    with log.open("rb") as file:
        file.seek(max(offset, file.seek(0, os.SEEK_END) - 16_384))
        lines = file.read().decode("utf-8", "replace").splitlines()
    for text in lines[-_LOG_LINES:]:
        note(text)


def _wait_ready(client: Client, line: ProgressLine) -> int:
    started = time.monotonic()
    while True:
        status: Status = client.call("status", Empty())
        if status.broker in ("standalone", "connected"):
            line.clear()
            echo(f"broker: {format_broker(status)}")
            return 0
        if time.monotonic() - started > _START_TIMEOUT_S or status.broker in ("refused-login", KEPT_OFF):
            line.clear()
            print_error(f"cannot connect to the broker: {format_broker(status)}", "fleettrio doctor")
            return NO_BROKER
        line.show(f"broker: {format_broker(status)}")
        time.sleep(_POLL_S)


@click.command(epilog="\b\nExample:\n  fleettrio down")
def down() -> int:
    """Stop the daemon on this host.

    Agents keep running, and their messages stay queued.
    """
    echo(stop_daemon() or "the daemon is not running")
    return 0


def stop_daemon() -> str:
    """Stop the daemon and wait for its process to exit.

    Return its shutdown summary, or an empty string if it was not running. Raise `FleetTrioError` on timeout.
    """
    # Imported lazily: the other commands do not need it.
    from fleettrio.panes.processes import process_of

    pid, detail = _request_stop()
    if not pid:
        return ""
    with ProgressLine() as line:
        started = time.monotonic()
        while process_of(pid) is not None:
            if time.monotonic() - started > _STOP_TIMEOUT_S:
                raise FleetTrioError(
                    f"the daemon (process {pid}) is still running after {_STOP_TIMEOUT_S:.0f} s",
                    hint=f"wait, or run `kill -9 {pid}`",
                )
            line.show("stopping")
            time.sleep(_POLL_S)
    return detail or "the daemon has stopped"


def _request_stop() -> tuple[int, str]:
    """Ask the daemon to stop, and return its pid and its summary. The pid is 0 if no daemon is running."""
    if client := try_connect():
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


@click.command(
    epilog="\b\nExamples:\n  fleettrio demo\n  fleettrio demo --keep\n  fleettrio demo --scenario bridge",
)
@click.option(
    "--scenario",
    type=click.Choice(["fleet", "bridge", "regions"]),
    default="fleet",
    show_default=True,
    help="Scenario to run.",
)
@click.option("--keep", is_flag=True, help="Keep the demo directory, with its host state, logs and broker data.")
@click.option(
    "--without-beta", is_flag=True, help="Do not start the second host, so that some stories fail (exit code 1)."
)
def demo(scenario: str, keep: bool, without_beta: bool) -> int:
    """Run a demo fleet on this machine.

    Starts two hosts, a broker and a worker, then runs a short story for each guarantee. The bridge scenario needs no
    broker: it sends a task and its reply as files, and then through an HTTPS rendezvous. The regions scenario
    reroutes traffic between three regions around a slow link and a cut one.
    """
    from fleettrio.demo.main import run_demo

    chosen = {"--keep": keep, "--without-beta": without_beta}
    return run_demo([f"--scenario={scenario}", *(option for option, is_on in chosen.items() if is_on)])
