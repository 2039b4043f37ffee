"""The events that a relay receives and the actions that it returns."""

from collections.abc import Collection, Mapping, Sequence

import msgspec

from fleettrio.config.regions import RegionsSection
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Ack, AppendJournal, RecordSetting, Reject
from fleettrio.core.model.tiers import Lane
from fleettrio.core.model.topology import Binding, Queue
from fleettrio.daemon.broker.port import PublishResult, RawDelivery, RawPublish
from fleettrio.ids import Gid, HostId
from fleettrio.wire.relay import Hop, Packet

HOME = ""
"""The `Connection.region` of the relay's own broker."""


class Connection(msgspec.Struct, frozen=True):
    """Identifies a broker session. A link has one for the control lane, and one or more for the data lane."""

    region: str
    lane: Lane
    index: int = 0


class SentPacket(msgspec.Struct, frozen=True):
    """A packet on its way to the relay of `neighbour`."""

    packet: Packet
    neighbour: str
    hop: Hop
    is_trusted: bool
    """Whether this relay trusts its signer. It also passes on packets that it does not trust."""


# --- events -------------------------------------------------------------------------------------


class Reconfigured(msgspec.Struct, frozen=True):
    """The configuration was reloaded. The region's name stays the same."""

    settings: RegionsSection


class ConnectionsChanged(msgspec.Struct, frozen=True):
    """A session with a neighbour's broker opened or closed. `open` holds all open sessions."""

    open: frozenset[Connection]


class RosterRead(msgspec.Struct, frozen=True):
    """The hosts and entities that this host's gateway knows. Sent first, and then periodically."""

    hosts: Mapping[HostId, Collection[Gid]]

    @classmethod
    def of(cls, roster: Roster) -> RosterRead:
        hosts = filter(roster.is_fleet_host, roster.peers)
        return cls({host: [entity.gid for entity in roster.of_host(host)] for host in hosts})


class FleetFileRead(msgspec.Struct, frozen=True):
    """This host's fleet file. It precedes all deliveries at the start, after a fetch and after any change."""

    file: bytes
    is_fetched: bool
    """Whether this answers `FetchFleetFile`."""


class PacketsArrived(msgspec.Struct, frozen=True):
    """Deliveries from a link."""

    deliveries: Sequence[RawDelivery]


class PresenceArrived(msgspec.Struct, frozen=True):
    """Copies of the presence messages on the home broker."""

    deliveries: Sequence[RawDelivery]


class DeadLettersArrived(msgspec.Struct, frozen=True):
    """Messages that expired in an outbound queue, or were rejected from one."""

    deliveries: Sequence[RawDelivery]


class MessagesArrived(msgspec.Struct, frozen=True):
    """Deliveries from the consumer that `source` started."""

    source: Consume
    deliveries: Sequence[RawDelivery]


class PublishesSettled(msgspec.Struct, frozen=True):
    """Publish results from any session."""

    results: Sequence[PublishResult]
    rejected: Sequence[SentPacket] = ()
    """The packets that the broker of a link will never accept."""


Event = (
    Reconfigured
    | ConnectionsChanged
    | RosterRead
    | FleetFileRead
    | PacketsArrived
    | PresenceArrived
    | DeadLettersArrived
    | MessagesArrived
    | PublishesSettled
)


# --- actions ------------------------------------------------------------------------------------


class Publish(msgspec.Struct, frozen=True):
    """Publish messages in order. With `may_drop`, discard them if the session is closed or congested."""

    connection: Connection
    messages: Sequence[RawPublish]
    may_drop: bool
    sent: SentPacket | None = None
    """The packet that the message carries, if it does."""


class Declare(msgspec.Struct, frozen=True):
    """Declare queues and bindings on the home broker."""

    queues: Sequence[Queue]
    bindings: Sequence[Binding]


class Unbind(msgspec.Struct, frozen=True):
    """Remove bindings from the home broker."""

    bindings: Sequence[Binding]


class Consume(msgspec.Struct, frozen=True):
    """Start consuming an outbound queue for a new stream."""

    region: str
    lane: Lane
    stream: str


class Release(msgspec.Struct, frozen=True):
    """Stop consuming an outbound queue, and return its unacknowledged messages to its head."""

    region: str
    lane: Lane


class FetchFleetFile(msgspec.Struct, frozen=True):
    """Install the fleet files that are queued for this host."""


Action = Publish | Declare | Unbind | Consume | Release | FetchFleetFile | Ack | Reject | AppendJournal | RecordSetting
"""Each action must complete before the next starts, except that publishes and store writes need only be queued."""
