"""`up`, `down`, `restart` and `demo`: start and stop the daemon, or run a temporary fleet."""

import importlib
import os
import time
from collections.abc import Sequence

import click

from fleettrio._util.lazy_imports import lazy_imports_in
from fleettrio._util.login_shell import is_login_probe, login_environment
from fleettrio.cli.admin.lifecycle import (
    POLL_S,
    START_TIMEOUT_S,
    keep_down,
    start_daemon,
    start_managed_broker,
    stop_daemon,
    stop_managed_broker,
)
from fleettrio.cli.admin.moved_home import follow_move, record_location
from fleettrio.cli.common.connect import try_connect
from fleettrio.cli.common.fleet_view import format_broker
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.output import ProgressLine, echo, note, print_error, warn, warn_ignored
from fleettrio.client.connection import Client
from fleettrio.config.paths import Paths, make_run_dir, resolve_paths
from fleettrio.config.settings import load_config
from fleettrio.config.store_support import require_store_support
from fleettrio.daemon.agents.launch.records import LaunchRecords
from fleettrio.deploy.broker.admin import find_broker
from fleettrio.errors import NO_BROKER, ConfigError, FleetTrioError
from fleettrio.schema import KEPT_OFF, DoctorReport, Empty, Status
from fleettrio.transports.text.sanitise import one_line

_FIRST_ATTEMPT_S = 2.0
_wait_ready_option = click.option(
    "--wait-ready", is_flag=True, help="Also wait for the broker connection; exit with 8 if it fails."
)
_keep_env_option = click.option(
    "--keep-env", is_flag=True, help="Give the daemon this shell's environment instead of a login shell's."
)


@click.command(
    epilog="\b\nExamples:\n  fleettrio up\n  fleettrio up --with-broker --host desk --advertise desk.example\n"
    "  fleettrio up --wait-ready && fleettrio send worker@beta hello\n  fleettrio up --foreground",
)
@click.option(
    "--foreground", "-f", is_flag=True, help="Run in the foreground and log to the terminal (for service managers)."
)
@_wait_ready_option
@_keep_env_option
@click.option("--login-env", is_flag=True, help="With --foreground, add the environment of a login shell.")
@click.option("--with-broker", is_flag=True, help="Set up and start a managed broker, and found a fleet if needed.")
@click.option(
    "--host",
    "host_id",
    metavar="ID",
    help="With --with-broker, the id of this host in the new fleet (default: derived from the host name).",
)
@click.option(
    "--advertise",
    metavar="NAME",
    multiple=True,
    help="Let other hosts reach the managed broker at this DNS name or IP address. Repeatable.",
)
@click.option("--port", metavar="N", type=click.IntRange(1, 65535), help="TLS port of the managed broker.")
def up(
    foreground: bool,
    wait_ready: bool,
    keep_env: bool,
    login_env: bool,
    with_broker: bool,
    host_id: str | None,
    advertise: tuple[str, ...],
    port: int | None,
) -> int:
    """Start the daemon on this host.

    Returns once the daemon accepts local connections, or with --with-broker once it is connected to the broker. If this
    host has a managed broker, starts that too, except with --foreground. Does nothing if they are already running.
    """
    if not with_broker and (advertise or port or host_id is not None):
        raise click.UsageError("--host, --advertise and --port require --with-broker")
    if with_broker and foreground:
        raise click.UsageError("--with-broker cannot be combined with --foreground; use `fleettrio broker run`")
    if is_login_probe(os.environ):
        return 0  # in a start-up file, this command would start itself without end
    paths = _prepare_home()
    if with_broker:
        return _up_with_broker(paths, advertise or None, port, host_id, keep_env=keep_env)
    if not foreground:
        return start_host(paths, wait_ready=wait_ready, keep_env=keep_env)
    follow_move(paths)
    record_location(paths)
    if login_env:
        os.environ.update(login_environment(os.environ))
    with lazy_imports_in("rich"):  # structlog imports it, but the daemon does not use it
        importlib.import_module("structlog")
    # Imported lazily: only foreground mode needs Trio and the rest of the daemon.
    from fleettrio.daemon.main import main as run_daemon

    return run_daemon()


def _prepare_home() -> Paths:
    """Validate the configuration and the machine, and create the socket's folder."""
    paths = load_config(os.environ).paths
    require_store_support(paths.store)
    make_run_dir(paths)
    return paths


def _up_with_broker(
    paths: Paths, advertise: Sequence[str] | None, port: int | None, host_id: str | None, *, keep_env: bool
) -> int:
    from fleettrio.cli.admin.managed_broker import set_up_broker

    require_operator(paths)
    follow_move(paths)
    set_up_broker(advertise, port, host_id, stop_daemon)
    start_managed_broker(paths)
    if client := try_connect():
        with client:
            status: Status = client.call("status", Empty())
        if status.out_of_date or status.broker == "standalone":
            stop_daemon()
    code = _start_and_report(paths, wait_ready=True, keep_env=keep_env)
    if code == 0 and (broker := find_broker(paths)):
        if broker.is_advertised:
            echo(f"other hosts connect to {broker.public_uri}")
            echo("next: `fleettrio invite HOST`; `fleettrio service install` to start at boot")
        else:
            echo("only this machine can reach the broker")
            echo("to add a host, run `fleettrio connect DEST`; without ssh, use --advertise NAME")
    return code


def start_host(paths: Paths, *, wait_ready: bool, keep_env: bool = False) -> int:
    """Start the managed broker, if there is one, and the daemon. Return the exit code.

    The daemon starts even if the broker fails, because agents on this host can work without it.
    """
    follow_move(paths)
    try:
        start_managed_broker(paths)
    except FleetTrioError as error:
        print_error(str(error), error.hint)
        return _start_and_report(paths, wait_ready=False, keep_env=keep_env) or NO_BROKER
    return _start_and_report(paths, wait_ready=wait_ready, keep_env=keep_env)


def _start_and_report(paths: Paths, *, wait_ready: bool, keep_env: bool) -> int:
    running = try_connect()
    with running or start_daemon(paths, keep_env=keep_env) as client:
        state = "is already running" if running else "is up"
        echo(f"fleettrio {state} on {client.welcome.host} (process {client.welcome.pid})")
        if running and keep_env:
            warn_ignored("--keep-env", "because the daemon is already running")
        status: Status = client.call("status", Empty())
        if status.out_of_date:
            note(f"{status.out_of_date}: run `fleettrio restart`")
        _warn_about_environment(client)
        if wait_ready:
            with ProgressLine() as line:
                return _wait_ready(client, line)
        if status.broker == KEPT_OFF:
            note(f"broker: {format_broker(status)}; run `fleettrio doctor` for details")
        elif status.broker == "connecting" and not status.links and load_config(os.environ).broker_section.socket:
            _explain_link(client)
        return 0


def _explain_link(client: Client) -> None:
    """Say so if the ssh link that another host opens is down, which the first attempt to connect shows at once."""
    deadline = time.monotonic() + _FIRST_ATTEMPT_S
    while time.monotonic() < deadline:
        status: Status = client.call("status", Empty())
        if check := next((check for check in status.checks if check.reason == "ssh-down"), None):
            note(one_line(f"note: {check.detail}; messages are queued until it returns", 200))
        if status.broker != "connecting" or status.broker_detail:
            return
        time.sleep(POLL_S)


def _warn_about_environment(client: Client) -> None:
    try:
        report: DoctorReport = client.call("doctor", Empty())
    except FleetTrioError:
        return  # as with a damaged store, which `status` and `doctor` report
    for check in report.checks:
        if check.reason in ("login-shell", "no-program", "unexpanded"):
            warn(f"{check.name}: {check.detail}")
            note(f"hint: {check.fix}")


def _wait_ready(client: Client, line: ProgressLine) -> int:
    started = time.monotonic()
    while True:
        status: Status = client.call("status", Empty())
        if status.broker in ("standalone", "connected"):
            line.clear()
            echo(f"broker: {format_broker(status)}")
            return 0
        if time.monotonic() - started > START_TIMEOUT_S or status.broker in ("refused-login", KEPT_OFF):
            line.clear()
            print_error(f"cannot connect to the broker: {format_broker(status)}", "fleettrio doctor")
            return NO_BROKER
        line.show(f"broker: {format_broker(status)}")
        time.sleep(POLL_S)


@click.command(epilog="\b\nExamples:\n  fleettrio down\n  fleettrio down --keep-broker")
@click.option("--keep-broker", is_flag=True, help="Leave the managed broker running for the other hosts.")
def down(keep_broker: bool) -> int:
    """Stop the daemon on this host.

    Also stops the managed broker, if this host has one. Agents keep running, and their messages stay queued.
    """
    echo(stop_daemon() or "the daemon is not running")
    paths = resolve_paths(os.environ)
    keep_down(paths)
    if not keep_broker and stop_managed_broker(paths):
        echo("the broker has stopped")
    return 0


@click.command(epilog="\b\nExamples:\n  fleettrio restart\n  fleettrio restart --with-broker --wait-ready")
@click.option("--with-broker", is_flag=True, help="Also restart the managed broker.")
@_wait_ready_option
@_keep_env_option
def restart(with_broker: bool, wait_ready: bool, keep_env: bool) -> int:
    """Restart the daemon, to apply new settings or an upgrade.

    Agents keep running, and their messages stay queued. Starts the daemon if it is not running. If the settings are
    invalid, the running daemon is left alone.
    """
    return restart_daemon(wait_ready=wait_ready, keep_env=keep_env, with_broker=with_broker)


def restart_daemon(*, wait_ready: bool, keep_env: bool = False, with_broker: bool = False) -> int:
    """Stop the daemon if it is running, start it as `up` does, and return the exit code."""
    paths = _prepare_home()
    if with_broker and find_broker(paths) is None:
        hint = "omit --with-broker, or set one up with `fleettrio up --with-broker`"
        raise ConfigError(["this host has no managed broker"], hint=hint)
    if stop_daemon():
        LaunchRecords(paths).confirm_exit()  # the agents that have just exited were not ended by a shutdown
    if with_broker:
        stop_managed_broker(paths)
    return start_host(paths, wait_ready=wait_ready, keep_env=keep_env)


@click.command(
    epilog="\b\nExamples:\n  fleettrio demo\n  fleettrio demo --keep\n  fleettrio demo --scenario all",
)
@click.option(
    "--scenario",
    type=click.Choice(["tour", "all", "fleet", "join", "bridge", "regions"]),
    default="tour",
    show_default=True,
    help="Scenario to run.",
)
@click.option("--keep", is_flag=True, help="Keep the demo directory, with its host state, logs and broker data.")
@click.option(
    "--without-beta", is_flag=True, help="Do not start the second host, so that some stories fail (exit code 1)."
)
def demo(scenario: str, keep: bool, without_beta: bool) -> int:
    """Run a demo fleet on this machine.

    Starts two hosts, a broker and scripted agents, and verifies what they do. The tour runs a plan, reviews the
    result and merges it. It then shows a task with its reply, and a daemon that is killed without loss.

    The scenario `all`, also called `fleet`, takes a few minutes, and covers pools, teams, steering, forged messages and
    a broker crash. `join` adds a host by invitation. `bridge` needs no broker: it sends a task and its reply as files,
    and then through an HTTPS rendezvous. `regions` reroutes traffic around a slow route and a cut one.
    """
    from fleettrio.demo.main import run_demo

    chosen = {"--keep": keep, "--without-beta": without_beta}
    return run_demo([f"--scenario={scenario}", *(option for option, is_on in chosen.items() if is_on)])
