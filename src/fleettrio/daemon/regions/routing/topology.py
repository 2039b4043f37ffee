"""The exchange, queues and permissions that a relay adds to a broker.

A message stays in the durable queue `relay.<region>.<lane>` until the destination's broker has confirmed it, so the
queues of a link hold only copies and disappear with their connection.
"""

import msgspec

from fleettrio.core.model.tiers import Lane
from fleettrio.core.model.topology import (
    DLX,
    ROSTER,
    Binding,
    Exchange,
    Permissions,
    Queue,
    permissions_of,
)
from fleettrio.wire.kinds import Kind, default_lifetime_ms

RELAY, DEAD, RETRY = "fleet.relay", "relay.dead", "relay.retry"
RELAY_EXCHANGE = Exchange(RELAY, "direct")

_MIB = 1024 * 1024
_DURABLE: dict[str, str | int] = {"x-queue-type": "classic", "x-max-length": 100_000, "x-max-length-bytes": 512 * _MIB}
_TO_DEAD = {"x-dead-letter-exchange": RELAY, "x-dead-letter-routing-key": DEAD, "x-overflow": "reject-publish"}
_LINK_PATTERN = r"^link\.|^fleet\.relay$"

LINK_PERMISSIONS = Permissions(configure=r"^link\.", write=_LINK_PATTERN, read=_LINK_PATTERN)
"""The permissions that a relay needs on a neighbour's broker."""


def relay_permissions_of(host: str) -> Permissions:
    """Return the permissions that the relay `host` needs on its own region's broker."""
    own = permissions_of(host, is_reporter=True)
    return msgspec.structs.replace(
        own,
        configure=rf"{own.configure}|^relay\.|{_LINK_PATTERN}",
        write=rf"{own.write}|^relay\.|{_LINK_PATTERN}",
        read=rf"{own.read}|^relay\.|{_LINK_PATTERN}",
        topic_write=r"^roster\.",
    )


def outbound_queue(region: str, lane: Lane) -> Queue:
    """Return the queue of messages for `region`. When it is full, the broker refuses them to their senders."""
    return Queue(f"relay.{region}.{lane}", {**_DURABLE, **_TO_DEAD})


def retry_queue() -> tuple[Queue, Binding]:
    """Return the delay queue for receipts. It has no consumer: they expire into `relay.dead` when they are due."""
    return Queue(RETRY, {**_DURABLE, **_TO_DEAD}), Binding(RETRY, RELAY, RETRY)


def dead_letter_queue() -> tuple[Queue, Binding]:
    """Return the queue in which dead letters wait to be reported, on their way to the fleet's dead-letter queue."""
    return Queue(DEAD, {**_DURABLE, "x-dead-letter-exchange": DLX}), Binding(DEAD, RELAY, DEAD)


def presence_queue(nonce: str) -> tuple[Queue, Binding]:
    """Return the queue that copies the region's presence messages."""
    queue = _temporary(f"relay.presence.{nonce}", {"x-message-ttl": default_lifetime_ms(Kind.PRESENCE)})
    return queue, Binding(queue.name, ROSTER, "roster.#")


def home_key(lane: Lane) -> str:
    """Return the routing key of packets for the relay of the broker's own region."""
    return f"link.{lane}"


def link_key(region: str, lane: Lane, index: int) -> str:
    """Return the routing key of packets for one connection that the relay of `region` has opened to the broker."""
    return f"link.{region}.{lane}.{index}"


def link_queue(key: str, nonce: str) -> tuple[Queue, Binding]:
    """Return the queue that receives packets for `key`. Each connection needs a new `nonce`."""
    queue = _temporary(f"{key}.{nonce}", {})
    return queue, Binding(queue.name, RELAY, key)


def _temporary(name: str, arguments: dict[str, int]) -> Queue:
    limits: dict[str, str | int] = {"x-max-length": 20_000, "x-max-length-bytes": 64 * _MIB, "x-overflow": "drop-head"}
    return Queue(name, {**limits, **arguments}, durable=False, exclusive=True, auto_delete=True)
