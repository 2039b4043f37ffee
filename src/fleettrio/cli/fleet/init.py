"""`fleettrio init`: create the host key and, optionally, a fleet and the broker configuration."""

import os
from typing import Any

import click

from fleettrio._util.wallclock import WallClock
from fleettrio.cli.common.broker_option import parse_broker
from fleettrio.cli.common.connect import reload_daemon
from fleettrio.cli.common.names import check_name
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.output import NEXT_INDENT, echo
from fleettrio.cli.fleet.login_files import LoginFiles, read_certificates, read_password_file
from fleettrio.config.editing import edit_toml
from fleettrio.config.paths import Paths
from fleettrio.config.settings import Config, load_config
from fleettrio.errors import ConfigError
from fleettrio.identity.host import load_fleet
from fleettrio.identity.keys import make_operator_token, read_host_key, read_owner_key, rename_host
from fleettrio.identity.owner import create_fleet
from fleettrio.identity.private_files import make_private_folder
from fleettrio.ids import FleetId, HostId
from fleettrio.wire.fingerprint import words
from fleettrio.wire.gids import is_fleet_id
from fleettrio.wire.hostline import host_line, read_host_line


@click.command(
    epilog="\b\nExamples:\n  fleettrio init --host laptop\n  fleettrio init --host hub --new-fleet prod\n"
    "  fleettrio init --broker amqps://hub@mq.example/fleet \\\n    --password-file hub.password --ca-file ca.pem"
)
@click.option("--host", "host_id", metavar="ID", help="Id for this host (default: derived from the host name).")
@click.option("--new-fleet", metavar="NAME", help="Create a fleet owned by this host.")
@click.option(
    "--broker", metavar="URI", help="Add this broker to the configuration. Its password is stored in a separate file."
)
@click.option("--password-file", metavar="FILE", help="Copy the password of the user in URI from FILE.")
@click.option("--ca-file", metavar="FILE", help="Copy the CA certificates (PEM) that verify the broker from FILE.")
def init(
    host_id: str | None, new_fleet: str | None, broker: str | None, password_file: str | None, ca_file: str | None
) -> None:
    """Create this host's key and, optionally, a new fleet.

    Prints the public key line to pass to `fleettrio host add`. Running it again keeps the key and prints the same line.

    In URI, write `%` as `%25`, and an `@` in the virtual host as `%40`. Spaces in a password file count.
    """
    config = load_config(os.environ)
    require_operator(config.paths)
    paths = config.paths
    name = _choose_host_id(config, host_id)
    if new_fleet is not None and (not is_fleet_id(new_fleet) or new_fleet.startswith("solo-")):
        raise click.UsageError(
            f"invalid fleet name {new_fleet!r}: use up to 63 lower-case letters, digits and hyphens, "
            "not starting with 'solo-'"
        )
    if broker is None and (password_file is not None or ca_file is not None):
        raise click.UsageError("--password-file and --ca-file require --broker")
    existing = read_host_key(paths)
    key = rename_host(paths, name)
    if broker is not None:
        _add_broker(config, broker, password_file, ca_file)
    make_operator_token(paths)
    line = host_line(HostId(key.host), key.gen, key.seed_bytes)
    click.echo(f"host {key.host}: key {'already exists' if existing else 'created'} in {paths.keys_dir}")
    click.echo(f"  {words(read_host_line(line).key)}")
    if new_fleet is not None:
        fleet = create_fleet(paths, FleetId(new_fleet), WallClock().wall())
        click.echo(f"fleet {fleet.fleet_id}: created, revision {fleet.rev}, owned by this host. Owner phrase:")
        click.echo(f"  {words(fleet.owner_key)}")
    click.echo("\nPublic key line for this host (safe to share):\n")
    click.echo(line)
    click.echo()
    echo(_next_step(paths, has_broker=broker is not None), indent=NEXT_INDENT)
    reload_daemon()


def _choose_host_id(config: Config, requested: str | None) -> HostId:
    """Choose the host id from `requested`, the existing key, the configuration or the host name, in that order."""
    check_name(requested, "host id")
    if requested is not None and config.host.id and requested != config.host.id:
        raise ConfigError([f"--host {requested!r} conflicts with host.id = {config.host.id!r} in the configuration"])
    key = read_host_key(config.paths)
    if requested is None:
        return HostId(key.host) if key is not None else config.host_id
    return HostId(requested)


def _add_broker(config: Config, text: str, password_file: str | None, ca_file: str | None) -> None:
    """Write a `[broker]` section for the URI `text`, and keep its password and CA in the key directory.

    Raise `ConfigError`, without changing anything, if a broker is already configured or an argument is invalid.
    """
    paths = config.paths
    if not config.is_standalone:
        raise ConfigError(["a broker is already configured"], hint=f"edit [broker] in {paths.config_file}")
    uri = parse_broker(text, password_file, ca_file)
    password = uri.password if password_file is None else read_password_file(password_file)
    ca = () if ca_file is None else read_certificates(ca_file, "--ca-file")
    files = LoginFiles(paths.keys_dir, password, ca)

    section: dict[str, Any] = {"uris": [uri.without_login]}
    if uri.user or uri.password:
        section["user"] = uri.user or "guest"
    make_private_folder(paths.config_dir)
    with edit_toml(paths.config_file) as document:
        document["broker"] = section | files.settings()
    files.write()  # last, so that a configuration that cannot be edited keeps its stored password


def _next_step(paths: Paths, *, has_broker: bool) -> str:
    is_owner = read_owner_key(paths) is not None
    if is_owner and has_broker:
        return (
            "next: `fleettrio broker plan --apply --user ADMIN` if this login is restricted, "
            "then `fleettrio up`, and `fleettrio invite HOST --user NAME` for each other host"
        )
    if is_owner:
        return "next: run `fleettrio host add LINE` with each other host's key line, then `fleettrio up`"
    if load_fleet(paths) is not None:
        return "next: `fleettrio up`"
    return (
        "next: have the fleet's owner run `fleettrio host add LINE`, then run `fleettrio host import FILE` here; "
        "to use only this machine, run `fleettrio up`"
    )
