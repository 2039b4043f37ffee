"""The packets that relays exchange, and the `hop` header (`docs/reference/wire.md`).

A packet is an ordinary signed message, but it travels only on the `fleet.relay` exchange. Its kinds are therefore not
part of `Kind`, and gateways never receive them.
"""

from collections.abc import Mapping
from typing import Annotated, ClassVar

from fleettrio.wire.gids import is_name
from fleettrio.wire.records import Body, Record, a_number, a_word, bytes_of, bytes_up_to, form, list_of, one_of
from fleettrio.wire.sealing import MAX_OVERHEAD

__all__ = (
    "MAX_CONNECTIONS",
    "MAX_INNER_BODY",
    "MAX_MESSAGES",
    "MAX_REGIONS",
    "MAX_TTL",
    "PACKET_TYPES",
    "Adjacency",
    "Batch",
    "BatchAck",
    "BatchFailure",
    "BatchMissing",
    "BatchPoll",
    "FleetSync",
    "Flooded",
    "Hop",
    "InnerMessage",
    "LinkState",
    "Packet",
    "PresenceBatch",
    "Probe",
    "ProbeAck",
    "Rejected",
    "StreamPacket",
    "Version",
)

MAX_REGIONS = 64
MAX_TTL = 16
MAX_CONNECTIONS = 8
MAX_MESSAGES = 256
MAX_INNER_BODY = 1024 * 1024
"""The highest value of `limits.body_bytes`. The limit of the recipient's host applies, not that of a relay."""

Region = Annotated[str, form("a region's name", is_name)]
Parent = Annotated[str, form("a region's name", lambda name: not name or is_name(name))]
Path = Annotated[tuple[Region, ...], list_of(MAX_REGIONS)]
Number = Annotated[int, a_number]
Digest = Annotated[bytes, bytes_up_to(64)]


class Hop(Body, frozen=True, kw_only=True):
    """The unsigned `hop` header."""

    path: Path
    """The regions visited so far."""
    ttl: Number = 0
    """The number of further links that the packet may cross."""
    via: Path = ()
    """The regions that follow the receiver on the route."""


class InnerMessage(Record, frozen=True, kw_only=True):
    """A gateway's message inside a packet, with its signed bytes unchanged."""

    fleet: Annotated[bytes, bytes_up_to(4096)]
    sig: Annotated[bytes, bytes_of(64)]
    proof: Annotated[bytes, bytes_up_to(260)] = b""
    body: Annotated[bytes, bytes_up_to(MAX_INNER_BODY + MAX_OVERHEAD)]
    trail: Annotated[tuple[Region, ...], list_of(MAX_TTL)] = ()
    """The regions that the message visited before the packet's, if it is following a host that has moved."""

    @property
    def size(self) -> int:
        return len(self.fleet) + len(self.sig) + len(self.proof) + len(self.body)


class Packet(Body, frozen=True, kw_only=True):
    """The body of a packet. `region` is the region of the relay that signed it."""

    max_size: ClassVar[int] = 2 * MAX_INNER_BODY
    kind: ClassVar[str]
    lifetime_ms: ClassVar[int] = 90_000

    region: Region


# --- between neighbours -------------------------------------------------------------------------


class Version(Record, frozen=True, kw_only=True):
    """Identifies one LINKSTATE of a region."""

    region: Region
    epoch: Number
    seq: Number


class Probe(Packet, frozen=True, kw_only=True):
    """Measures a link, and requests any link state that is newer than `known`."""

    kind = "PROBE"
    nonce: Annotated[str, a_word]
    sent: Number
    """The sender's monotonic clock, in microseconds."""
    connections: Annotated[tuple[Number, ...], list_of(MAX_CONNECTIONS)] = ()
    """The indexes of the data connections that the sender has open to the receiver's broker."""
    known: Annotated[tuple[Version, ...], list_of(MAX_REGIONS)] = ()
    fleet: Digest = b""
    """The digest of the sender's fleet file."""
    refuses: Annotated[str, a_word] = ""
    """Why the sender refuses the receiver's probes, if it does."""


class ProbeAck(Packet, frozen=True, kw_only=True):
    """Echoes a probe."""

    kind = "PROBE_ACK"
    nonce: Annotated[str, a_word]
    sent: Number


class FleetSync(Packet, frozen=True, kw_only=True):
    """The sender's fleet file. The owner's signature in it counts, whichever key signed the packet."""

    kind = "FLEET_SYNC"
    file: Annotated[bytes, bytes_up_to(MAX_INNER_BODY)]


# --- to every region ----------------------------------------------------------------------------


class Flooded(Packet, frozen=True, kw_only=True):
    """A packet that each relay passes to its neighbours, unless it has seen an equal or higher `version`."""

    epoch: Number
    seq: Number

    @property
    def version(self) -> tuple[int, int]:
        return self.epoch, self.seq


class Adjacency(Record, frozen=True, kw_only=True):
    """A working link. `cost` is its round-trip time in milliseconds, or 0 if the relay advertises no costs."""

    region: Region
    cost: Number = 0


class LinkState(Flooded, frozen=True, kw_only=True):
    """A region's place in the tree, and its working links."""

    kind = "LINKSTATE"
    parent: Parent = ""
    neighbours: Annotated[tuple[Adjacency, ...], list_of(MAX_REGIONS)] = ()
    fleet: Digest = b""
    """The digest of the fleet file that every host of the region has, or has queued."""


class PresenceBatch(Flooded, frozen=True, kw_only=True):
    """PRESENCE messages of the hosts in `region`."""

    kind = "PRESENCE_BATCH"
    lifetime_ms = 15_000
    messages: Annotated[tuple[InnerMessage, ...], list_of(MAX_MESSAGES)]


# --- between the two ends of a route ------------------------------------------------------------


class StreamPacket(Packet, frozen=True, kw_only=True):
    """A packet about batch `seq` of a stream, which carries one lane from one region to another."""

    lifetime_ms = 3_600_000
    lane: Annotated[str, one_of("control", "data")]
    stream: Annotated[str, a_word]
    seq: Number


class Batch(StreamPacket, frozen=True, kw_only=True):
    """Messages to publish in the destination region."""

    kind = "BATCH"
    base: Number
    """The oldest batch that has not been acknowledged."""
    messages: Annotated[tuple[InnerMessage, ...], list_of(MAX_MESSAGES)]


class BatchFailure(Record, frozen=True, kw_only=True):
    """The position of a message in its batch, and why it could not be published."""

    index: Number
    reason: Annotated[str, a_word]


class BatchAck(StreamPacket, frozen=True, kw_only=True):
    """The destination's broker has confirmed every message of the batch that is not in `failures`."""

    kind = "BATCH_ACK"
    failures: Annotated[tuple[BatchFailure, ...], list_of(MAX_MESSAGES)] = ()


class BatchPoll(StreamPacket, frozen=True, kw_only=True):
    """Asks about the oldest unacknowledged batch. `attempt` counts the stream's retransmissions."""

    kind = "BATCH_POLL"
    attempt: Number


class BatchMissing(StreamPacket, frozen=True, kw_only=True):
    """The response to a poll that arrived without its batch."""

    kind = "BATCH_MISSING"
    attempt: Number


class Rejected(Packet, frozen=True, kw_only=True):
    """A broker will never accept a packet of the kind `of`. It goes to the relay that packed the messages."""

    kind = "REJECTED"
    lifetime_ms = StreamPacket.lifetime_ms
    of: Annotated[str, a_word]
    stream: Annotated[str, a_word] = ""
    seq: Number = 0
    """With `stream`, the batch that was rejected, or whose acknowledgement was."""


_TYPES: tuple[type[Packet], ...] = (
    Probe,
    ProbeAck,
    FleetSync,
    LinkState,
    PresenceBatch,
    Batch,
    BatchAck,
    BatchPoll,
    BatchMissing,
    Rejected,
)
PACKET_TYPES: Mapping[str, type[Packet]] = {packet_type.kind: packet_type for packet_type in _TYPES}
