"""Set up, start and stop the managed broker, for `up`, `down` and `broker run`."""

import contextlib
import datetime as dt
import os
import secrets
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence

import click
import msgspec

from fleettrio._util.environment import inheritable
from fleettrio._util.files import locked
from fleettrio._util.logfile import log_tail
from fleettrio._util.processes import wait_for_exit
from fleettrio._util.systemd import scope_prefix
from fleettrio.cli.common.names import check_name
from fleettrio.cli.common.output import ProgressLine, echo, note
from fleettrio.config.paths import Paths, resolve_paths
from fleettrio.config.settings import Config, load_config
from fleettrio.deploy.broker import running
from fleettrio.deploy.broker.data_folder import check_version
from fleettrio.deploy.broker.installation import BrokerNodeError, find_installation, selected_version
from fleettrio.deploy.broker.settings import BrokerFiles, Settings, advertised_name, files_of
from fleettrio.errors import BrokerUnavailable, ConfigError, FleetTrioError
from fleettrio.identity.private_files import make_private_folder, read_private, write_private

_START_LIMIT_S = 180.0
_LAUNCH_LIMIT_S = 20.0
"""The timeout for a service manager to start the supervisor."""
_POLL_S = 0.25


@click.command(epilog="\b\nExample:\n  fleettrio broker run")
@click.option("--restart", is_flag=True, help="Restart RabbitMQ when it fails after a successful start.")
def run(restart: bool) -> int:
    """Run the managed broker in the foreground (for service managers).

    Set it up first with `fleettrio up --with-broker`. Stops cleanly on SIGTERM or Ctrl-C, and exits with 3 if RabbitMQ
    fails.
    """
    from fleettrio._util.observe import error_stream
    from fleettrio.deploy.broker.supervisor import Supervisor

    paths = resolve_paths(os.environ)
    output = error_stream(files_of(paths).log_file)

    def log(text: str) -> None:
        with contextlib.suppress(OSError):  # the terminal may be gone
            output.write(f"{time.strftime('%Y-%m-%dT%H:%M:%S%z')} broker: {text}\n")
            output.flush()

    supervisor = Supervisor(paths, log)
    for signum in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        if signal.getsignal(signum) != signal.SIG_IGN:
            signal.signal(signum, lambda *_: supervisor.stop())
    supervisor.run(restarts=restart)
    return 0


def set_up_broker(
    advertise: Sequence[str] | None,
    port: int | None,
    host_id: str | None = None,
    stop_daemon: Callable[[], object] = lambda: None,
) -> None:
    """Found a fleet if this host has none, and write the broker's files and the `[broker]` section.

    An option that is None or empty keeps its earlier value. A running broker restarts by itself if one changes. All
    checks precede the download of a missing RabbitMQ, which precedes the first change. An interrupted set-up can be
    repeated. `host_id` renames a host that is in no fleet yet, after calling `stop_daemon`.
    """
    from fleettrio.cli.common.operator import require_operator
    from fleettrio.deploy.broker.certificates import ensure_certificates
    from fleettrio.deploy.broker.configuration import check_port

    config = load_config(os.environ)
    paths, files = config.paths, files_of(config.paths)
    require_operator(paths)
    _refuse_other_set_up(config, files)
    before = files.read_settings()
    settings = _choose_settings(config, before, advertise, port)
    if host_id is not None:
        _check_host_id(config, host_id)
        settings = msgspec.structs.replace(settings, user=host_id)
    record = running.read_record(files)
    if record is None or record.settings.port != settings.port or not running.live_processes(files, record):
        check_port(settings)
    settings = _with_installation(settings)
    _rename_host(paths, settings.user, stop_daemon)
    make_private_folder(files.folder)
    with locked(files.folder):
        if not read_private(files.password_file):
            write_private(files.password_file, f"{secrets.token_urlsafe(32)}\n".encode(), replace=True)
        ensure_certificates(files, settings.certificate_names, dt.datetime.now(dt.UTC))
        _write_section(paths, files, settings)
        _found_fleet(paths, settings.user)
        files.write_settings(settings)
    if before is not None and before.advertise:
        old, new = (each.uri(each.advertise[0]) for each in (before, settings))
        if before.port != settings.port or before.advertise[0] not in settings.certificate_names:
            note(f"the broker's address has changed: on hosts that have joined, replace {old} with {new} in [broker]")


def _refuse_other_set_up(config: Config, files: BrokerFiles) -> None:
    from fleettrio.identity.host import load_fleet
    from fleettrio.identity.keys import read_owner_key

    fleet, owner = load_fleet(config.paths), read_owner_key(config.paths)
    if fleet is None and owner is not None:
        raise ConfigError(
            [f"this host owns fleet {owner.fleet}, but its fleet file {config.paths.fleet_file} is missing"],
            hint=f"import it from another host with `fleettrio host import`, or delete {config.paths.owner_key_file}"
            " to found a new fleet",
        )
    if fleet is not None and owner is None:
        raise ConfigError(
            [f"this host is a member of fleet {fleet.fleet_id}, and only the owner's host can run its managed broker"],
            hint="run `fleettrio up` without --with-broker, or use another FLEETTRIO_HOME for a new fleet",
        )
    ca_file = config.broker_section.ca_file
    if not config.is_standalone and not (ca_file and os.path.realpath(ca_file) == os.path.realpath(files.ca_file)):
        raise ConfigError(
            [f"another broker is already configured in {config.paths.config_file}"],
            hint="run `fleettrio up` without --with-broker, or remove the [broker] section first",
        )


def _check_host_id(config: Config, host_id: str) -> None:
    """Refuse an invalid id, and a change of an id that the settings or other hosts depend on."""
    from fleettrio.identity.host import load_fleet
    from fleettrio.identity.keys import read_host_key

    paths, key = config.paths, read_host_key(config.paths)
    check_name(host_id, "host id")
    if config.host.id and config.host.id != host_id:
        raise ConfigError([f"--host {host_id!r} conflicts with host.id = {config.host.id!r} in the configuration"])
    if key and key.host != host_id and (load_fleet(paths) or config.bridge.hosts or load_fleet(paths.of_coordinator)):
        raise ConfigError(
            [f"this host is already in a fleet as {key.host!r}, and its id cannot be changed"],
            hint=f"omit --host to continue as {key.host!r}, or use another FLEETTRIO_HOME for a new fleet",
        )


def _rename_host(paths: Paths, host_id: str, stop_daemon: Callable[[], object]) -> None:
    """Give an existing key a new host id. The daemon moves the agents and messages to it when it next starts."""
    from fleettrio.identity.keys import read_host_key, write_host_key

    key = read_host_key(paths)
    if key is not None and key.host != host_id:
        with locked(paths.state_dir):  # `up` takes this lock, so no daemon starts under the old id meanwhile
            stop_daemon()
            write_host_key(paths, msgspec.structs.replace(key, host=host_id))


def _choose_settings(
    config: Config, before: Settings | None, advertise: Sequence[str] | None, port: int | None
) -> Settings:
    from fleettrio.identity.keys import read_host_key

    if port is not None and not 0 < port < 65536:
        raise click.UsageError(f"--port {port} is not between 1 and 65535")
    names = []
    for text in advertise or ():
        try:
            names.append(advertised_name(text))
        except ValueError as error:
            raise click.UsageError(
                f"--advertise {text!r} {error}: give a name such as desk.example or 192.0.2.7, without a scheme or port"
            ) from None
    key = read_host_key(config.paths)
    user = config.host_id if key is None else key.host
    settings = before or Settings(user=user)
    return msgspec.structs.replace(
        settings, user=user, port=port or settings.port, advertise=tuple(dict.fromkeys(names)) or settings.advertise
    )


def _with_installation(settings: Settings) -> Settings:
    """Return `settings` with the folders of RabbitMQ and Erlang, which are downloaded if there is no RabbitMQ."""
    from fleettrio.cli.common.downloads import reporting
    from fleettrio.deploy.broker.download import ensure_rabbitmq

    with reporting() as reporter:
        ensure_rabbitmq(reporter, settings.server_folder)
    server, erlang = find_installation(settings.server_folder, settings.erlang_folder)
    return msgspec.structs.replace(settings, server_folder=server, erlang_folder=erlang)


def _write_section(paths: Paths, files: BrokerFiles, settings: Settings) -> None:
    """Point `[broker]` at the managed broker, and keep the section's other settings."""
    from fleettrio.config.editing import edit_toml, subtable

    wanted = {
        "uris": [settings.uri("127.0.0.1")],
        "user": settings.user,
        "password_file": str(files.password_file),
        "ca_file": str(files.ca_file),
    }
    make_private_folder(paths.config_dir)
    with edit_toml(paths.config_file) as document:
        section = subtable(document, "broker")
        section.update({key: value for key, value in wanted.items() if section.get(key) != value})


def _found_fleet(paths: Paths, host: str) -> None:
    from fleettrio._util.wallclock import WallClock
    from fleettrio.identity.host import load_fleet
    from fleettrio.identity.keys import make_host_key, make_operator_token
    from fleettrio.identity.owner import create_fleet
    from fleettrio.ids import FleetId, HostId

    make_host_key(paths, HostId(host))
    make_operator_token(paths)
    if load_fleet(paths) is None:
        fleet = create_fleet(paths, FleetId(f"fleet-{secrets.token_hex(3)}"), WallClock().wall())
        echo(f"fleet {fleet.fleet_id}: created, owned by {host}")


def broker_pid(paths: Paths) -> int:
    """Return the pid of `fleettrio broker run`, or 0 if it is not running."""
    return running.supervisor_pid(files_of(paths))


def start_broker(paths: Paths) -> None:
    """Start `fleettrio broker run` in the background unless it is running, and wait until the broker is ready."""
    files = files_of(paths)
    files.require_settings()
    if broker_pid(paths):
        _wait(files, lambda: not broker_pid(paths))
        return
    with open(os.open(files.log_file, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "ab") as output:
        offset = output.tell()
        # -P prevents imports from the current directory.
        child = subprocess.Popen(
            [*scope_prefix(os.environ), sys.executable, "-P", "-m", "fleettrio", "broker", "run", "--restart"],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env=inheritable(os.environ),
            start_new_session=True,
        )
    # The child also exits if it loses the lock to the child of a concurrent command.
    _wait(files, lambda: child.poll() is not None and not broker_pid(paths), offset)
    if broker_pid(paths) != child.pid:
        child.terminate()
        child.wait()
    child.returncode = child.returncode or 0  # it outlives this process, which is no reason for a ResourceWarning


def check_data(files: BrokerFiles) -> None:
    """Raise `BrokerUnavailable` if the installed RabbitMQ is known to be unable to open the broker's data."""
    try:
        check_version(files, selected_version(files.require_settings().server_folder))
    except BrokerNodeError as error:
        raise BrokerUnavailable(str(error), hint=error.hint) from None


def wait_for_broker(paths: Paths) -> None:
    """Wait until the broker, which a service manager may still be starting, is ready. May raise `BrokerUnavailable`."""
    deadline = time.monotonic() + _LAUNCH_LIMIT_S
    _wait(files_of(paths), lambda: time.monotonic() > deadline and not broker_pid(paths))


def _wait(files: BrokerFiles, has_exited: Callable[[], bool], log_offset: int | None = None) -> None:
    started = time.monotonic()
    with ProgressLine() as line:
        while not running.is_ready(files):
            waited = time.monotonic() - started
            if has_exited():
                line.clear()
                check_data(files)
                if log_offset is None:
                    raise BrokerUnavailable(
                        "the managed broker is not running", hint="run `fleettrio broker run` to see why"
                    )
                print(log_tail(files.log_file, offset=log_offset), file=sys.stderr)
                raise BrokerUnavailable("the managed broker did not start", hint=f"see the logs in {files.folder}")
            if waited > _START_LIMIT_S:
                line.clear()
                print(log_tail(files.log_file, offset=log_offset or 0), file=sys.stderr)
                raise BrokerUnavailable(
                    f"the managed broker was not ready within {_START_LIMIT_S:.0f} s",
                    hint=f"see the logs in {files.folder}",
                )
            line.show(f"starting the broker ({waited:.0f} s)")
            time.sleep(_POLL_S)


def stop_broker(paths: Paths) -> bool:
    """Stop the managed broker, even if its supervisor was killed, and return whether it was running."""
    files = files_of(paths)
    pid = broker_pid(paths)
    with ProgressLine() as line:
        if pid:
            line.show("stopping the broker")
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
            if not wait_for_exit(pid, 2 * running.STOP_LIMIT_S):
                raise FleetTrioError(
                    f"the managed broker (process {pid}) is still running after {2 * running.STOP_LIMIT_S:.0f} s",
                    hint=f"wait, or run `kill -9 {pid}` and then `fleettrio down`",
                )
        if running.read_record(files) is None:
            return bool(pid)
        with running.hold_lock(files):
            return running.stop_node(files) or bool(pid)
