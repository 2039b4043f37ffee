"""`fleettrio broker rebuild`: give the managed broker a new database with the same logins."""

import os

import click
import msgspec

from fleettrio.cli.admin.daemon import start_host
from fleettrio.cli.admin.lifecycle import stop_managed_broker
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.output import echo
from fleettrio.config.settings import load_config
from fleettrio.deploy.broker import running
from fleettrio.deploy.broker.data_folder import has_database, set_aside
from fleettrio.deploy.broker.database import ensure_logins_saved
from fleettrio.deploy.broker.installation import BrokerNodeError, find_installation, installed_version
from fleettrio.deploy.broker.logins_file import read_logins
from fleettrio.deploy.broker.settings import files_of
from fleettrio.errors import FleetTrioError


@click.command(epilog="\b\nExample:\n  fleettrio broker rebuild")
@click.option("--without-logins", is_flag=True, help="Continue if the hosts' logins cannot be read from the old data.")
def rebuild(without_logins: bool) -> int:
    """Start the managed broker afresh, with the same logins.

    Use this when RabbitMQ cannot open its data, as after some upgrades. The old data is moved aside, not deleted. Hosts
    reconnect by themselves. Messages that were queued at the broker are lost, and their senders are notified.
    """
    paths = load_config(os.environ).paths
    files = files_of(paths)
    require_operator(paths)
    settings = files.require_settings()
    if running.is_ready(files):
        raise FleetTrioError(
            "the managed broker is running, so it does not need to be rebuilt",
            hint="to drop its queued messages all the same, run `fleettrio down` first",
        )
    server, erlang = find_installation(settings.server_folder, settings.erlang_folder)
    stop_managed_broker(paths)
    with running.hold_lock(files):
        try:
            ensure_logins_saved(files, settings)
        except BrokerNodeError as error:
            if not without_logins:
                hint = f"{error.hint}; or add --without-logins, then invite every host again"
                raise BrokerNodeError(str(error), hint=hint) from None
        logins = read_logins(files).get("users", ())
        if has_database(files):
            echo(f"the old data is in {set_aside(files)}; delete it when you no longer need it")
        files.write_settings(msgspec.structs.replace(settings, server_folder=server, erlang_folder=erlang))
    if (code := start_host(paths, wait_ready=True)) == 0:
        echo(f"the broker has been rebuilt with RabbitMQ {installed_version(server) or f'from {server}'}")
        echo("hosts reconnect with their old logins" if logins else "invite each host again: `fleettrio invite HOST`")
        echo("messages that were queued at the broker are lost; their senders see that in `fleettrio inbox --sent`")
    return code
