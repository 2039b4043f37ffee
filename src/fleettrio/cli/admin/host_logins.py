"""Keep a host's broker login in step with the fleet file. For an external broker, print what to run."""

from __future__ import annotations

import contextlib
import io
import shlex

import click

from fleettrio.cli.common.connect import reload_daemon
from fleettrio.cli.common.output import echo
from fleettrio.clock import SystemClock
from fleettrio.config.settings import Config
from fleettrio.config.uris import parse_uri
from fleettrio.core.model.topology import permissions_of
from fleettrio.errors import BrokerUnavailable
from fleettrio.identity.owner import revoke_host
from fleettrio.ids import HostId
from fleettrio.managed.admin import find_broker
from fleettrio.wire.fleet import Fleet

__all__ = ("lock_out", "remove_login", "update_login")

_REPEAT = "the fleet file is already changed; start the broker with `fleettrio up`, then run `{}`"


def update_login(config: Config, fleet: Fleet, host: HostId) -> None:
    """Let the login of `host` read dead letters exactly if the host has the `report` grant."""
    is_reporter = "report" in fleet.grants(host)
    if broker := find_broker(config.paths):
        try:
            broker.set_permissions(host, permissions_of(host, is_reporter=is_reporter))
        except BrokerUnavailable as error:
            command = f"fleettrio host grant {host} report" + ("" if is_reporter else " --remove")
            raise BrokerUnavailable(str(error), hint=_REPEAT.format(command)) from error
    elif not config.is_standalone:
        command = f"fleettrio broker permissions {host}" + (" --reporter" if is_reporter else "")
        echo(f"next: update its broker login with the commands that `{command}` prints", indent=" " * len("next: "))


def lock_out(config: Config, host: HostId) -> None:
    """Revoke a host of the managed broker and delete its login, ahead of the revision that removes it.

    The revocation tells the host why it is disconnected. But while it has a login, it could push that revision out of
    an offline host's queue, so the removal must be published afterwards.
    """
    if broker := find_broker(config.paths):
        revoke_host(config.paths, host, SystemClock().wall())
        with contextlib.redirect_stdout(io.StringIO()):
            reload_daemon()
        with contextlib.suppress(BrokerUnavailable):  # `remove_login` reports it
            broker.remove_login(host)


def remove_login(config: Config, host: HostId) -> None:
    """Delete the login of `host` and then its queues, which it could otherwise declare again."""
    if broker := find_broker(config.paths):
        try:
            broker.remove_login(host)
            broker.remove_queues(host)
        except BrokerUnavailable as error:
            raise BrokerUnavailable(str(error), hint=_REPEAT.format(f"fleettrio host remove {host}")) from error
        click.echo("deleted its broker login and queues")
    elif not config.is_standalone:
        vhost = shlex.quote(parse_uri(config.broker_section.uris[0]).vhost)
        queues = shlex.quote(permissions_of(host).configure.replace(r"\-", "-"))  # grep warns about this escape
        click.echo(f"next: delete its login (if that is named {host}) and its queues on its broker:")
        click.echo(f"  rabbitmqctl delete_user {host}")
        click.echo(
            f"  rabbitmqctl -s list_queues -p {vhost} name | grep -E {queues} | "
            f"xargs -r -n 1 rabbitmqctl delete_queue -p {vhost}"
        )
