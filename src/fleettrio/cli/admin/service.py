"""`fleettrio service`: install, remove and inspect the services that start this host's programs at boot."""

import contextlib
import os
import signal
import sys
from collections.abc import Mapping

import click
import msgspec

from fleettrio.bridge.amq.root import Root
from fleettrio.cli.admin.daemon import start_host
from fleettrio.cli.admin.lifecycle import keep_down, stop_daemon, stop_managed_broker, wait_for_stop
from fleettrio.cli.admin.managed_broker import broker_pid
from fleettrio.cli.admin.moved_home import follow_move
from fleettrio.cli.common.connect import try_connect
from fleettrio.cli.common.group import Group
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import echo, note, print_json, print_table, warn
from fleettrio.config.paths import Paths, resolve_paths
from fleettrio.config.settings import Config, load_config
from fleettrio.deploy.broker.admin import find_broker
from fleettrio.deploy.services.catalogue import describe_service, log_file, platform_manager
from fleettrio.deploy.services.courier import has_rendezvous, lost_proxy_variables, replaceable_courier
from fleettrio.deploy.services.manager import ROLES, Manager, ManagerError, Role, Service, State
from fleettrio.errors import FAILED
from fleettrio.identity.private_files import make_private_folder
from fleettrio.schema import Empty, Status


class _Service(msgspec.Struct):
    role: Role
    name: str
    state: str
    pid: int
    file: str
    log: str


class _Report(msgspec.Struct):
    manager: str
    problem: str
    starts_at_boot: bool
    services: list[_Service]


@click.group(cls=Group, epilog="\b\nExamples:\n  fleettrio service install\n  fleettrio service status")
def service() -> None:
    """Start fleettrio at boot, with systemd or launchd.

    Manages a user service each for the daemon, the managed broker and the bridge courier, as far as this host has them.
    """


@service.command(epilog="\b\nExample:\n  fleettrio service install")
@click.option("--yes", "-y", is_flag=True, help="Do not ask before making a running host depend on your login.")
def install(yes: bool) -> int:
    """Install and start the services.

    They take over from programs that are already running; agents keep running. Run it again after moving fleettrio,
    changing FLEETTRIO_ or proxy variables, or configuring a rendezvous. Exits with 8 if a host that was connected to
    its broker does not connect again.
    """
    paths = resolve_paths(os.environ)
    require_operator(paths)
    follow_move(paths)
    config = load_config(os.environ)
    root = Root(config.bridge_root)
    manager = platform_manager(paths, os.environ)
    if problem := manager.problem():
        raise ManagerError(
            f"cannot reach your {manager.kind} user session, so nothing was installed: {problem}",
            hint="log in directly as this user, not through su or sudo; without a service manager, as in most "
            "containers, run `fleettrio up` from your start-up script",
        )
    wanted = {role: describe_service(role, paths, os.environ) for role in _needed_roles(config)}
    to_restart = [role for role, each in wanted.items() if not (manager.is_current(each) and manager.state(role).pid)]
    courier_pid = replaceable_courier(root) if "courier" in wanted else 0
    link = _broker_link()
    if advice := manager.enable_start_at_boot():
        warn(advice)
        is_first = manager.kind == "systemd" and not manager.installed()
        if not yes and sys.stdin.isatty() and is_first and (link or courier_pid or broker_pid(paths)):
            click.confirm("Replace the running programs with services that stop when you log out?", abort=True)

    make_private_folder(paths.state_dir)
    _write_services(manager, wanted)

    if "daemon" in to_restart:
        stop_daemon()
    if "broker" in to_restart:
        stop_managed_broker(paths)
    if "courier" in wanted:  # even if its file is current, because the login shell may have changed
        _restart_courier(manager, courier_pid)
    if code := start_host(paths, wait_ready="broker" in wanted or link == "connected"):
        if link == "connected":
            note("this host was connected before; to go back, run `fleettrio service uninstall && fleettrio up`")
        return code
    if "courier" in wanted and not manager.state("courier").pid:
        raise ManagerError("the courier exited during start-up", hint=f"see {wanted['courier'].log}")
    return 0


def _write_services(manager: Manager, wanted: Mapping[Role, Service]) -> None:
    for role in manager.installed():
        if role not in wanted:
            manager.stop(role)
            _remove(manager, role)
    for role, each in wanted.items():
        each.log.touch(0o600)
        manager.install(each)
        echo(f"installed {manager.name(role)}")


def _broker_link() -> str:
    """Return the state of the daemon's broker connection, or an empty string if no daemon is running."""
    if (client := try_connect(warns=False)) is None:
        return ""
    with client:
        found: Status = client.call("status", Empty())
    return found.broker


def _needed_roles(config: Config) -> list[Role]:
    is_needed = {
        "broker": find_broker(config.paths) is not None,
        "daemon": True,
        "courier": has_rendezvous(Root(config.bridge_root)),
    }
    return [role for role in ROLES if is_needed[role]]


def _restart_courier(manager: Manager, running_pid: int) -> None:
    service_pid = manager.state("courier").pid
    manager.stop("courier")
    if running_pid not in (0, service_pid):
        with contextlib.suppress(ProcessLookupError):
            os.kill(running_pid, signal.SIGTERM)
        wait_for_stop("the courier", running_pid)
    manager.start("courier")
    if lost := lost_proxy_variables(os.environ):
        warn(
            f"the courier does not get this terminal's {', '.join(lost)}; export the proxy variables in your shell's "
            "start-up file, such as ~/.profile, then run `fleettrio service install` again"
        )


@service.command(epilog="\b\nExample:\n  fleettrio service uninstall")
def uninstall() -> None:
    """Stop and remove the services.

    Agents keep running, and keys, settings and messages are kept.
    """
    paths = resolve_paths(os.environ)
    require_operator(paths)
    follow_move(paths)
    if remove_services(paths):
        note("to run fleettrio without services, use `fleettrio up`")
    else:
        echo("no services are installed")


def remove_services(paths: Paths) -> bool:
    """Stop and remove this home's services. Return whether it had any."""
    manager = platform_manager(paths, os.environ)
    roles = manager.installed()
    if problem := roles and manager.problem():
        warn(f"any running services stay up until you log out or reboot, because {problem}")
    if "daemon" in roles:
        keep_down(paths)
    for role in reversed(roles):
        if not problem:
            manager.stop(role)
        _remove(manager, role)
    return bool(roles)


def _remove(manager: Manager, role: Role) -> None:
    manager.remove(role)
    echo(f"removed {manager.name(role)}")


@service.command(epilog="\b\nExamples:\n  fleettrio service status\n  fleettrio service status --json")
@json_option
def status(as_json: bool) -> int:
    """Show the state of each service.

    Exits with 3 unless every service that this host needs is installed and running.
    """
    report = _inspect(load_config(os.environ))
    if as_json:
        print_json(report)
    else:
        _print_report(report)
    return 0 if all(each.state == "running" for each in report.services) else FAILED


def _inspect(config: Config) -> _Report:
    manager = platform_manager(config.paths, os.environ)
    problem, installed, needed = manager.problem(), manager.installed(), _needed_roles(config)
    services = []
    for role in ROLES:
        if role in installed:
            state = State("unknown") if problem else manager.state(role)
            name, pid = str(state.name), state.pid
        elif role in needed:
            name, pid = "not-installed", 0
        else:
            continue
        files = str(manager.file(role)), str(log_file(config.paths, role))
        services.append(_Service(role, manager.name(role), name, pid, *files))
    return _Report(manager.kind, problem, bool(installed) and manager.starts_at_boot(), services)


def _print_report(report: _Report) -> None:
    rows = [(each.name, each.state, str(each.pid or "-")) for each in report.services]
    print_table(("SERVICE", "STATE", "PID"), rows, keep_whole=("SERVICE",))
    states = {each.state for each in report.services}
    if states != {"not-installed"}:
        echo("the services start at boot" if report.starts_at_boot else "the services start when you log in")
    for each in report.services:
        if each.state == "failed":
            note(f"the {each.role} has failed; see {each.log}")
    if report.problem:
        note(f"cannot reach your {report.manager} user session: {report.problem}")
    elif states & {"not-installed", "stopped"}:
        note("to install and start all of them, run `fleettrio service install`")
