"""RabbitMQ definitions for a fleet: a virtual host, the shared exchanges and queues, and a login for each host.

The permissions come from `fleettrio.core.model.topology` and match the output of `fleettrio broker permissions`.
"""

from collections.abc import Mapping
from typing import Any

from fleettrio.config.broker import QueueType
from fleettrio.core.model.topology import (
    COORDINATOR_EXCHANGES,
    EXCHANGES,
    Permissions,
    coordinator_permissions_of,
    permissions_of,
)
from fleettrio.deploy.broker.definitions import (
    password_hash,
    permission_definitions,
    topology_definitions,
    user_definitions,
)

__all__ = ("definitions",)


def definitions(
    vhost: str,
    logins: Mapping[str, tuple[str, str]],
    *,
    reporter: str = "",
    admin: str = "",
    coord_ids: Mapping[str, str] | None = None,
    queue_type: QueueType = "classic",
) -> dict[str, Any]:
    """Build definitions in RabbitMQ's import format.

    `logins` maps host ids to (user, password). Pass `coord_ids`, which maps host ids to coordIds, to define a
    coordinator's virtual host. The host `reporter` may also read dead letters. The user `admin`, which must already
    exist, gets all permissions.
    """
    rights = {
        user: permissions_of(host, is_reporter=host == reporter)
        if coord_ids is None
        else coordinator_permissions_of(host, coord_ids[host], is_reporter=host == reporter)
        for host, (user, _) in logins.items()
    }
    if admin:
        rights[admin] = Permissions(".*", ".*", ".*")
    return (
        topology_definitions(vhost, EXCHANGES if coord_ids is None else COORDINATOR_EXCHANGES, queue_type)
        | user_definitions({user: password_hash(password) for user, password in logins.values()})
        | permission_definitions(vhost, rights)
    )
