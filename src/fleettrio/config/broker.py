"""The `[broker]` and `[coordinator]` sections and their validation."""

from typing import Annotated, Literal

import msgspec

from fleettrio.config.uris import parse_uri
from fleettrio.wire.gids import NAME_RULE, is_name

QueueType = Literal["classic", "quorum"]
_CONNECT_LIMIT_S, LINK_CONNECT_LIMIT_S = 4.0, 15.0
"""A login takes four round trips. An ssh link may be slow, reports its own failure, and has no other broker to try."""


class BrokerSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Connection settings for one broker. URIs are never logged; the credentials are read on every connect."""

    uris: tuple[str, ...]
    user: str = ""
    password_file: str = ""
    ca_file: str = ""
    socket: str = ""
    allow_plaintext: bool = False
    heartbeat_s: int = 10
    call_limit_s: float = 4.0
    connect_limit_s: float = _CONNECT_LIMIT_S
    fast_lane: bool = True
    """If false, always use the standard path through the AMQP library."""
    queue_type: QueueType = "classic"
    """The type with which durable queues are declared."""


class BrokerSection(msgspec.Struct, frozen=True):
    """`[broker]`: the fleet's LavinMQ or RabbitMQ broker. Without it, the daemon runs standalone."""

    uris: tuple[str, ...] = ()
    """Broker URIs such as `amqps://host:5671/vhost`. They are tried in turn, starting with the last that worked."""
    user: str = ""
    """The user name for the broker login. Required with `password_file`."""
    password_file: str = ""
    """The path of a file with mode 0600 that holds the password, relative to the configuration folder. Other users
    must not be able to write to its folder. It is read on every connect, so the password can change without a
    restart."""
    ca_file: str = ""
    """The path of the CA certificates (PEM) that verify the broker, relative to the configuration folder. If empty, the
    system's certificates are used."""
    allow_plaintext: bool = False
    """Allow unencrypted `amqp://` connections to other machines. This exposes the password and messages' metadata."""
    heartbeat_s: Annotated[int, msgspec.Meta(ge=2, le=60)] = 10
    """The AMQP heartbeat interval, in seconds."""
    fast_lane: bool = True
    """Use fleettrio's fast path for publishing and consuming. If false, or if the fast path does not support the
    installed version of the AMQP library, all traffic goes through that library."""
    queue_type: QueueType = "classic"
    """The type of this host's durable queues. Use `quorum` on a RabbitMQ cluster, so that they survive the loss of a
    node. The type of an existing queue cannot change."""
    socket: str = ""
    """The path of a Unix socket that leads to the broker, which `fleettrio connect` sets. `uris` then gives only the
    virtual host and the name that the certificate must list."""

    def settings(self) -> BrokerSettings | None:
        """Return the connection settings, or None if no broker is configured."""

        if not self.uris:
            return None
        return BrokerSettings(
            uris=self.uris,
            user=self.user,
            password_file=self.password_file,
            ca_file=self.ca_file,
            socket=self.socket,
            connect_limit_s=LINK_CONNECT_LIMIT_S if self.socket else _CONNECT_LIMIT_S,
            allow_plaintext=self.allow_plaintext,
            heartbeat_s=self.heartbeat_s,
            fast_lane=self.fast_lane,
            queue_type=self.queue_type,
        )


class CoordinatorSection(BrokerSection, frozen=True):
    """`[coordinator]`: a virtual host that the contacts of several fleets share. It has its own login."""

    coord_id: str = ""
    """The name by which other fleets address this host's contact. The coordinator's fleet file binds it to the host."""
    lead: str = "lead"
    """The name of the local agent that acts as the contact."""


def coordinator_problems(coordinator: CoordinatorSection, *, given: bool) -> list[str]:
    if not given:
        return []
    problems = broker_problems(coordinator, "coordinator", given=True)
    if not is_name(coordinator.coord_id):
        problem = f"{coordinator.coord_id!r} is not a valid coordId" if coordinator.coord_id else "missing"
        problems.append(f"coordinator.coord_id: {problem} ({NAME_RULE})")
    if not is_name(coordinator.lead) and coordinator.lead != "human":
        problems.append(f"coordinator.lead: {coordinator.lead!r} is not a valid agent name")
    return problems


def broker_problems(broker: BrokerSection, section: str, *, given: bool) -> list[str]:
    """Return the section's validation errors. URIs may contain a password, so errors refer to them by index."""
    problems = []
    if given and not broker.uris:
        problems.append(f"{section}.uris: list at least one URI, or remove the [{section}] section")
    for index, uri in enumerate(broker.uris):
        try:
            parse_uri(uri)
        except ValueError as error:
            problems.append(f"{section}.uris[{index}]: {error}")
    if broker.password_file and not broker.user:
        problems.append(f"{section}.user: is required when {section}.password_file is set")
    return problems
