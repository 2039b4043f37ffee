"""The broker's exchanges, queues, bindings and per-host permissions, as plain data.

A queue's arguments cannot change once it exists. New arguments need a new name, which is why inbox names contain a
version.

Each host's login gets the least privilege that its gateway needs. It may declare, read and write the queues that carry
its name, read and write the fleet's exchanges, and publish presence under its own name only. In a coordinator's vhost
it owns its lead's mailbox. Only a reporter may read dead letters. No host may write to the default exchange, which
would bypass these restrictions.
"""

import re
import shlex
from collections.abc import Collection, Iterable, Mapping

import msgspec

from fleettrio.core.model.namespace import PREFIX
from fleettrio.ids import Gid, HostId, WallMs

MSG = f"{PREFIX}fleet.msg"
ROSTER = f"{PREFIX}fleet.roster"
CONTROL = f"{PREFIX}fleet.control"
DLX = f"{PREFIX}fleet.dlx"
OPS = f"{PREFIX}fleet.ops"

ALL_GROUP = "all"
"""The group that every push entity is in. No other group may have the name."""

DEAD_LETTERS, REPORTED_DEAD_LETTERS, REPORTED_KEY = f"{PREFIX}fleet.dlq", f"{PREFIX}fleet.dlq.reported", "dlq.reported"

FLEET_FILES_KEPT = 64

_DAY_MS = 24 * 60 * 60 * 1000
_MIB = 1024 * 1024
_NO_DELIVERY_LIMIT = 2**31 - 1
"""Without an explicit limit, RabbitMQ 4 drops a message after 20 deliveries and 3.10 requeues it at the tail."""

_DEAD_LETTER_PATTERN = r"|^fleet\.dlq"


class Exchange(msgspec.Struct, frozen=True):
    """An exchange to declare."""

    name: str
    type: str
    durable: bool = True


class Queue(msgspec.Struct, frozen=True):
    """A queue to declare. A `shared` queue belongs to the fleet and is created only if a passive declare fails."""

    name: str
    arguments: Mapping[str, str | int]
    durable: bool = True
    exclusive: bool = False
    auto_delete: bool = False
    shared: bool = False
    browsed: bool = False
    """The queue is read with `basic.get`, which a quorum queue with a single active consumer refuses."""

    def of_type(self, queue_type: str) -> Queue:
        """Return this classic queue as it is declared under `[broker] queue_type`. Transient queues stay classic."""
        if queue_type != "quorum" or not self.durable or self.exclusive or self.auto_delete:
            return self
        arguments = {**self.arguments, "x-queue-type": "quorum", "x-delivery-limit": _NO_DELIVERY_LIMIT}
        if not self.browsed:
            arguments["x-single-active-consumer"] = True
        return msgspec.structs.replace(self, arguments=arguments)


class Binding(msgspec.Struct, frozen=True):
    """A binding from an exchange to a queue."""

    queue: str
    exchange: str
    routing_key: str
    shared: bool = False


class InboxQueue(msgspec.Struct, frozen=True):
    """An entity's inbox, which accepts messages addressed to its gid or its broadcast keys."""

    gid: Gid
    groups: tuple[str, ...] = ()
    broadcast: bool = False
    left: tuple[str, ...] = ()
    """Former broadcast keys to unbind. A binding otherwise lasts as long as its queue."""

    @property
    def broadcast_keys(self) -> tuple[str, ...]:
        groups = tuple(broadcast_key(group) for group in self.groups)
        return (broadcast_key(ALL_GROUP), *groups) if self.broadcast else groups

    def takes(self, to: str) -> bool:
        return to == self.gid or to in self.broadcast_keys


class LeadQueue(InboxQueue, frozen=True):
    """The mailbox of the local lead `gid` in the coordinator's vhost, which accepts messages for its coordId."""

    coord_id: str = ""

    def takes(self, to: str) -> bool:
        return to == lead_key(self.coord_id)


class ControlQueue(msgspec.Struct, frozen=True):
    """A host's control queue, which accepts messages addressed to the host id."""

    host: HostId

    def takes(self, to: str) -> bool:
        return to == self.host


class RosterQueue(msgspec.Struct, frozen=True):
    """A host's roster queue, which accepts all presence messages."""

    host: HostId

    def takes(self, to: str) -> bool:
        return to.startswith("roster.")


QueueOwner = InboxQueue | ControlQueue | RosterQueue

EXCHANGES = (
    Exchange(MSG, "topic"),
    Exchange(ROSTER, "topic"),
    Exchange(CONTROL, "direct"),
    Exchange(DLX, "fanout"),
    Exchange(OPS, "direct"),
)
COORDINATOR_EXCHANGES = tuple(exchange for exchange in EXCHANGES if exchange.name in (CONTROL, DLX, OPS))
"""The exchanges that a coordinator's vhost needs for COORD messages, their receipts and dead letters."""

_OWN_ARGUMENTS: Mapping[str, str | int] = {
    "x-queue-type": "classic",
    "x-dead-letter-exchange": DLX,
    "x-overflow": "reject-publish",
    "x-max-length": 10_000,
    "x-max-length-bytes": 64 * _MIB,
    "x-message-ttl": 15 * _DAY_MS,
}
_FLEET_FILE_ARGUMENTS: Mapping[str, str | int] = {
    "x-queue-type": "classic",
    "x-overflow": "drop-head",
    "x-max-length": FLEET_FILES_KEPT,
    "x-max-length-bytes": 16 * _MIB,
}
_DEAD_LETTER_ARGUMENTS: Mapping[str, str | int] = {
    "x-queue-type": "classic",
    "x-max-length": 100_000,
    "x-max-length-bytes": 512 * _MIB,
    "x-message-ttl": 31 * _DAY_MS,
}


def cluster_name_for(created_at: WallMs) -> str:
    """Return the cluster name by which a broker tells its clients that it has no message from before `created_at`."""
    return f"fleettrio-created-{created_at}"


def creation_time_in(cluster_name: str) -> WallMs:
    """Return the time in a name from `cluster_name_for`, or 0 for any other name."""
    found = re.fullmatch(r"fleettrio-created-([0-9]{1,15})", cluster_name)
    return WallMs(int(found[1]) if found else 0)


def broadcast_key(group: str) -> str:
    """Return the routing key of a broadcast to a named group or to `all`."""
    return f"broadcast.{group}"


def lead_key(coord_id: str) -> str:
    """Return a lead's routing key in the coordinator's vhost."""
    return f"lead.{coord_id}"


def inbox_of(gid: Gid, mode: str, groups: Collection[str], left: Iterable[str] = ()) -> InboxQueue:
    """Describe the inbox of an entity with the given delivery mode and groups.

    Push entities always receive broadcasts to `all`. Pull clients opt in by joining that group.
    """
    named = tuple(group for group in groups if group != ALL_GROUP)
    return InboxQueue(gid, named, broadcast=mode == "push" or ALL_GROUP in groups, left=tuple(left))


def inbox_name(host: HostId, gid: Gid) -> str:
    return f"{PREFIX}agent.{gid}.inbox.v2.{host}"


def inbox_queue(host: HostId, owner: InboxQueue) -> tuple[Queue, tuple[Binding, ...]]:
    """Return the queue and bindings of an entity's inbox, or of a lead's mailbox in the coordinator's vhost."""
    if isinstance(owner, LeadQueue):
        name = f"{PREFIX}lead.{owner.coord_id}.mailbox"
        return Queue(name, _OWN_ARGUMENTS), (Binding(name, OPS, lead_key(owner.coord_id)),)
    name = inbox_name(host, owner.gid)
    keys = (owner.gid, *owner.broadcast_keys)
    return Queue(name, _OWN_ARGUMENTS), tuple(Binding(name, MSG, key) for key in keys)


def obsolete_bindings(host: HostId, owner: InboxQueue) -> tuple[Binding, ...]:
    """Return the bindings to remove for the groups that an entity has left."""
    name = inbox_queue(host, owner)[0].name
    return tuple(Binding(name, MSG, key) for key in owner.left)


def control_queue(host: HostId) -> tuple[Queue, tuple[Binding, ...]]:
    name = f"{PREFIX}control.{host}"
    return Queue(name, _OWN_ARGUMENTS), (Binding(name, CONTROL, host),)


def queue_at(host: HostId, exchange: str, routing_key: str) -> str:
    """Return the queue of a message for one recipient on `host`, or an empty string for any other exchange."""
    if exchange == MSG:
        return inbox_name(host, Gid(routing_key))
    return control_queue(host)[0].name if exchange == CONTROL else ""


def roster_name(host: HostId, suffix: str) -> str:
    """Return the name of a roster queue, or of another queue that a host's login may therefore declare."""
    return f"{PREFIX}roster.{host}.{suffix}"


def roster_queue(host: HostId, nonce: str) -> tuple[Queue, tuple[Binding, ...]]:
    """Return a host's roster queue and its binding.

    Each connection needs a new `nonce`: the previous connection may still hold the old queue (AMQP error 405).
    """
    name = roster_name(host, nonce)
    arguments: Mapping[str, str | int] = {"x-max-length": 20_000, "x-overflow": "drop-head"}
    queue = Queue(name, arguments, durable=False, exclusive=True, auto_delete=True)
    return queue, (Binding(name, ROSTER, "roster.#"),)


def fleet_file_key(host: str = "") -> str:
    """Return the routing key of a fleet file for `host`, or for all hosts. No host id contains a dot."""
    return f"fleet.file.{host}" if host else "fleet.file"


def fleet_file_queues(host: HostId, nonce: str) -> tuple[tuple[Queue, Queue], tuple[Binding, ...]]:
    """Return the queue that keeps fleet files for a host, the one that signals their arrival, and their bindings.

    Both are named like roster queues, which a host's login has always been permitted to declare.
    """
    stored = Queue(roster_name(host, "fleet"), _FLEET_FILE_ARGUMENTS, browsed=True)
    signal = Queue(f"{stored.name}-{nonce}", {"x-max-length": 1}, durable=False, exclusive=True, auto_delete=True)
    keys = (fleet_file_key(), fleet_file_key(host))
    return (stored, signal), tuple(Binding(queue.name, CONTROL, key) for queue in (stored, signal) for key in keys)


def shared_queues() -> tuple[tuple[Queue, ...], tuple[Binding, ...]]:
    """Return the fleet's dead-letter queues and their bindings."""
    queues = (
        Queue(DEAD_LETTERS, _DEAD_LETTER_ARGUMENTS, shared=True),
        Queue(REPORTED_DEAD_LETTERS, _DEAD_LETTER_ARGUMENTS, shared=True, browsed=True),
    )
    bindings = (
        Binding(DEAD_LETTERS, DLX, "", shared=True),
        Binding(REPORTED_DEAD_LETTERS, OPS, REPORTED_KEY, shared=True),
    )
    return queues, bindings


class Permissions(msgspec.Struct, frozen=True):
    """RabbitMQ permission patterns for queue and exchange names, and for routing keys on `topic_exchange`."""

    configure: str
    write: str
    read: str
    topic_exchange: str = ""
    """Empty if no topic permissions are needed."""
    topic_write: str = ""
    topic_read: str = ""


def permissions_of(host: str, *, is_reporter: bool = False) -> Permissions:
    """Return the permissions that `host` needs in the fleet's vhost."""
    name = re.escape(host)
    own = rf"^agent\..+\.inbox\.v2\.{name}$|^control\.{name}$|^roster\.{name}\."
    return Permissions(
        configure=own,
        write=rf"{own}|^fleet\.(msg|roster|control|dlx|ops)$",
        read=rf"{own}|^fleet\.(msg|roster|control)$" + (_DEAD_LETTER_PATTERN if is_reporter else ""),
        topic_exchange=ROSTER,
        topic_write=rf"^roster\.{name}\.",
        topic_read=".*",
    )


def coordinator_permissions_of(host: str, coord_id: str, *, is_reporter: bool = False) -> Permissions:
    """Return the permissions that `host`, whose lead is `coord_id`, needs in the coordinator's vhost."""
    own = rf"^lead\.{re.escape(coord_id)}\.mailbox$|^control\.{re.escape(host)}$"
    return Permissions(
        configure=own,
        write=rf"{own}|^fleet\.(control|dlx|ops)$",
        read=rf"{own}|^fleet\.(control|ops)$" + (_DEAD_LETTER_PATTERN if is_reporter else ""),
    )


def for_lavinmq(rights: Permissions) -> Permissions:
    """Adapt permissions to LavinMQ, which has no topic permissions.

    For a new queue with a dead-letter exchange, a release before 2.12 matches the read pattern against the name of
    the connection (`ADDRESS -> ADDRESS`) instead of the queue's. No queue or exchange of a fleet has such a name.
    """
    return Permissions(rights.configure, rights.write, rf"{rights.read}|^\S+ -> \S+$")


def permission_commands(program: str, vhost: str, user: str, rights: Permissions) -> list[str]:
    """Return the `program` commands that give `user` exactly these permissions in `vhost`."""
    lines = [["set_permissions", "-p", vhost, user, rights.configure, rights.write, rights.read]]
    if rights.topic_exchange:
        topics = [rights.topic_exchange, rights.topic_write, rights.topic_read]
        lines.append(["set_topic_permissions", "-p", vhost, user, *topics])
    return [shlex.join([program, *line]) for line in lines]
