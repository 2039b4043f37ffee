"""Keep a host's broker login in step with the fleet file. For an external broker, print what to run."""

import shlex

import click

from fleettrio._util.wallclock import WallClock
from fleettrio.cli.common.broker_software import fleet_broker_software
from fleettrio.cli.common.connect import reload_daemon
from fleettrio.cli.common.output import NEXT_INDENT, echo
from fleettrio.config.settings import Config
from fleettrio.config.uris import parse_uri
from fleettrio.core.model.topology import permissions_of
from fleettrio.deploy.broker.admin import find_broker
from fleettrio.deploy.broker.logins import reconcile
from fleettrio.errors import BrokerUnavailable, ConfigError
from fleettrio.ids import HostId
from fleettrio.wire.fleet import Fleet

_CHANGED = "the fleet file is already changed; start the broker with `fleettrio up`"


def reconcile_logins(config: Config) -> bool:
    """Apply the fleet file to the managed broker, since no daemon may be running. Return whether a broker runs."""
    if (broker := find_broker(config.paths)) is None:
        return False
    try:
        reconcile(config.paths, broker, WallClock().wall())
    except BrokerUnavailable:  # it reconciles when it starts
        return False
    return True


def update_login(config: Config, fleet: Fleet, host: HostId) -> None:
    """Let the login of `host` read dead letters exactly if the host has the `report` grant."""
    is_reporter = "report" in fleet.grants(host)
    if find_broker(config.paths):
        if not reconcile_logins(config):
            message = f"cannot set the permissions of {host}: the managed broker is not running"
            raise BrokerUnavailable(message, hint=f"{_CHANGED}, which sets them")
    elif not config.is_standalone:
        command = f"fleettrio broker permissions {host}" + (" --reporter" if is_reporter else "")
        echo(f"next: update its broker login with the commands that `{command}` prints", indent=NEXT_INDENT)


def revoke_login(config: Config, host: HostId) -> None:
    """Delete the login of a revoked host, and say what remains."""
    command = f"`fleettrio host remove {host}`"
    if reconcile_logins(config):
        echo(f"deleted its broker login; its queues remain until {command}")
    elif find_broker(config.paths):
        echo(f"its broker login is deleted when the broker starts; its queues remain until {command}")
    elif not config.is_standalone:
        echo(f"its broker login and queues remain until {command}")


def remove_unlisted_login(config: Config, fleet: Fleet, user: str) -> None:
    """Delete a managed login that the fleet file does not list."""
    if (broker := find_broker(config.paths)) is None:
        raise ConfigError(["--login-only needs a managed broker, and this host has none"])
    if user in fleet.hosts:
        raise ConfigError([f"host {user!r} is in the fleet file"], hint="omit --login-only to remove the host")
    if user not in broker.list_logins():
        raise ConfigError([f"the managed broker has no login {user!r}"], hint="fleettrio doctor")
    broker.remove_logins(user)
    click.echo(f"deleted the broker login {user}; no key was revoked")
    reload_daemon()


def remove_login(config: Config, host: HostId) -> None:
    """Delete the login of a removed host and then its queues, which it could otherwise declare again."""
    if broker := find_broker(config.paths):
        try:
            reconcile(config.paths, broker, WallClock().wall())
            broker.remove_queues(host)
        except BrokerUnavailable as error:
            message = f"cannot delete the queues of {host}: the managed broker is not running"
            hint = f"{_CHANGED}, which deletes the login, then run `fleettrio host remove {host}`"
            raise BrokerUnavailable(message, hint=hint) from error
        click.echo("deleted its broker login and queues")
    elif not config.is_standalone:
        vhost = shlex.quote(parse_uri(config.broker_section.uris[0]).vhost)
        queues = shlex.quote(permissions_of(host).configure.replace(r"\-", "-"))  # grep warns about this escape
        program = fleet_broker_software().control_program
        click.echo(f"next: delete its login (if that is named {host}) and its queues on its broker:")
        click.echo(f"  {program} delete_user {host}")
        click.echo(  # lavinmqctl also prints the number of messages
            f"  {program} -s list_queues -p {vhost} name | cut -f 1 | grep -E {queues} | "
            f"xargs -r -n 1 {program} delete_queue -p {vhost}"
        )
