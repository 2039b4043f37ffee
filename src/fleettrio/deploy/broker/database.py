"""Work on the managed broker's database, whether or not its node runs."""

import os

from fleettrio.deploy.broker.admin import ManagedBroker
from fleettrio.deploy.broker.data_folder import has_database
from fleettrio.deploy.broker.installation import BrokerNodeError, find_installation
from fleettrio.deploy.broker.logins_file import read_mnesia, write_logins
from fleettrio.deploy.broker.node import Node
from fleettrio.deploy.broker.settings import BrokerFiles, Settings
from fleettrio.errors import BrokerUnavailable

_NODE_NAME = "fleettrio@localhost"
"""The database belongs to this name, so it must not depend on the port or the machine's name."""


def describe_node(files: BrokerFiles, settings: Settings, dist_port: int = 0, epmd_port: int = 0) -> Node:
    """Return the node that the installed RabbitMQ would run. May raise `BrokerNodeError`."""
    server, erlang = find_installation(settings.server_folder, settings.erlang_folder)
    return Node(
        folder=os.path.realpath(files.folder),
        name=_NODE_NAME,
        server_folder=server,
        search_path=os.pathsep.join(filter(None, (erlang, os.environ.get("PATH"), os.defpath))),
        dist_port=dist_port,
        epmd_port=epmd_port,
    )


def ensure_logins_saved(files: BrokerFiles, settings: Settings) -> None:
    """Make the logins file current, even for a database from before that file existed. May raise `FleetTrioError`."""
    try:
        ManagedBroker(files, settings).save_logins()
    except BrokerUnavailable:
        if files.logins_file.exists() or not has_database(files):
            return
        try:
            write_logins(files, read_mnesia(files, describe_node(files, settings)))
        except (BrokerNodeError, OSError) as error:
            raise BrokerNodeError(
                f"the broker's logins have not been saved yet, and cannot be read while it is stopped: {error}",
                hint="run `fleettrio up` with a RabbitMQ that opens this data, which saves them",
            ) from error
