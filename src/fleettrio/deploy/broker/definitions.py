"""Build RabbitMQ definitions, in its import format, from `fleettrio.core.model.topology`."""

import base64
import hashlib
import secrets
from collections.abc import Iterable, Mapping
from typing import Any

from fleettrio.core.model.topology import EXCHANGES, Exchange, Permissions, shared_queues

Definitions = dict[str, list[dict[str, Any]]]

_FIXED: Mapping[str, Any] = {"auto_delete": False, "arguments": {}}
_IDENTITY = ("vhost", "name", "user", "exchange", "source", "destination", "routing_key")


def merge_definitions(*parts: Definitions) -> Definitions:
    """Combine definitions. If several define the same object, the last one wins."""
    merged: dict[str, dict[tuple[object, ...], dict[str, Any]]] = {}
    for part in parts:
        for kind, rows in part.items():
            merged.setdefault(kind, {}).update({tuple(map(row.get, _IDENTITY)): row for row in rows})
    return {kind: list(rows.values()) for kind, rows in merged.items()}


def password_hash(password: str) -> str:
    """Hash a password as RabbitMQ does: base64 of a random salt and the SHA-256 of the salt and the password."""
    salt = secrets.token_bytes(4)
    return base64.b64encode(salt + hashlib.sha256(salt + password.encode()).digest()).decode()


def topology_definitions(
    vhost: str, exchanges: Iterable[Exchange] = EXCHANGES, queue_type: str = "classic"
) -> dict[str, Any]:
    """Define a virtual host with the shared exchanges and queues."""
    queues, bindings = shared_queues()
    return {
        "vhosts": [{"name": vhost}],
        "exchanges": [
            {"name": e.name, "vhost": vhost, "type": e.type, "durable": e.durable, **_FIXED, "internal": False}
            for e in exchanges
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


def user_definitions(hashes: Mapping[str, str]) -> dict[str, Any]:
    """Define users without tags, given their password hashes by name."""
    return {
        "users": [
            {"name": name, "password_hash": hashed, "hashing_algorithm": "rabbit_password_hashing_sha256", "tags": ""}
            for name, hashed in hashes.items()
        ]
    }


def permission_definitions(vhost: str, rights: Mapping[str, Permissions]) -> dict[str, Any]:
    """Define the permissions in `vhost` of each named user."""
    return {
        "permissions": [
            {"user": user, "vhost": vhost, "configure": r.configure, "write": r.write, "read": r.read}
            for user, r in rights.items()
        ],
        "topic_permissions": [
            {"user": user, "vhost": vhost, "exchange": r.topic_exchange, "write": r.topic_write, "read": r.topic_read}
            for user, r in rights.items()
            if r.topic_exchange
        ],
    }
