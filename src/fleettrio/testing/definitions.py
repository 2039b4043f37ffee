"""RabbitMQ definitions for a fleet: a virtual host, the shared exchanges and queues, and a login for each host.

The permissions come from `fleettrio.core.model.topology` and match the output of `fleettrio broker permissions`.
"""

from __future__ import annotations

import base64
import hashlib
import secrets
from collections.abc import Mapping
from typing import Any

from fleettrio.config.broker import QueueType
from fleettrio.core.model.topology import (
    COORDINATOR_EXCHANGES,
    EXCHANGES,
    coordinator_permissions_of,
    permissions_of,
    shared_queues,
)

__all__ = ("definitions",)

_FIXED: Mapping[str, Any] = {"auto_delete": False, "arguments": {}}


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
    queues, bindings = shared_queues()
    permissions, topics = [], []
    for host, (user, _) in logins.items():
        allowed = permissions_of(host, is_reporter=host == reporter)
        if coord_ids is not None:
            allowed = coordinator_permissions_of(host, coord_ids[host], is_reporter=host == reporter)
        permissions.append(
            {"user": user, "vhost": vhost, "configure": allowed.configure, "write": allowed.write, "read": allowed.read}
        )
        topics += [
            {
                "user": user,
                "vhost": vhost,
                "exchange": allowed.topic_exchange,
                "write": allowed.topic_write,
                "read": allowed.topic_read,
            }
        ] * bool(allowed.topic_exchange)
    if admin:
        permissions.append({"user": admin, "vhost": vhost, "configure": ".*", "read": ".*", "write": ".*"})
    return {
        "vhosts": [{"name": vhost}],
        "users": [_user(user, password) for user, password in logins.values()],
        "permissions": permissions,
        "topic_permissions": topics,
        "exchanges": [
            {"name": e.name, "vhost": vhost, "type": e.type, "durable": e.durable, **_FIXED, "internal": False}
            for e in (EXCHANGES if coord_ids is None else COORDINATOR_EXCHANGES)
        ],
        "queues": [
            {
                "name": q.name,
                "vhost": vhost,
                "durable": q.durable,
                **_FIXED,
                "arguments": dict(q.of_type(queue_type).arguments),
            }
            for q in queues
        ],
        "bindings": [
            {
                "source": b.exchange,
                "vhost": vhost,
                "destination": b.queue,
                "destination_type": "queue",
                "routing_key": b.routing_key,
                "arguments": {},
            }
            for b in bindings
        ],
    }


def _user(name: str, password: str) -> dict[str, Any]:
    salt = secrets.token_bytes(4)
    digest = hashlib.sha256(salt + password.encode()).digest()
    return {
        "name": name,
        "password_hash": base64.b64encode(salt + digest).decode(),
        "hashing_algorithm": "rabbit_password_hashing_sha256",
        "tags": "",
    }
