"""The gateway's start-up inputs: its settings and the state restored from the store."""

from collections.abc import Mapping

import msgspec

from fleettrio.core.model.envelopes import GatewayIdentity
from fleettrio.core.model.rows import (
    Claim,
    Entity,
    Erasure,
    InboxRow,
    Key,
    Peer,
    PeerEntity,
    ScheduledJob,
    SentRow,
    Spawnable,
    SpawnRow,
)
from fleettrio.ids import HostId, TraceId, WallMs
from fleettrio.wire.fleet import Fleet


class InboxLimits(msgspec.Struct, frozen=True):
    """The limits of one inbox. At a size limit, its broker queue is paused until the inbox is below 80% of both."""

    messages: int = 1_000
    bytes: int = 64 * 1024 * 1024
    deliveries: int = 5
    """The number of disconnects after which a pulled message leaves the queue (`core.inbound.pull`); 0 for none."""


class LoopLimits(msgspec.Struct, frozen=True, kw_only=True):
    """The limits of `core.inbound.loop_guard`, as `[loops]` describes them."""

    budget: int = 50
    repeats: int = 3
    pair_burst: int = 10
    pair_interval_ms: int = 2_000
    recipient_burst: int = 40
    recipient_interval_ms: int = 500


class CoordinatorSettings(msgspec.Struct, frozen=True, kw_only=True):
    """This host's identity at the broker that it shares with other fleets (`core.coordinator`)."""

    me: GatewayIdentity
    """This host's identity under the coordinator's fleet id."""
    coord_id: str
    lead: str
    """The name of the local agent that acts as the lead."""
    fleet: Fleet
    """The coordinator's fleet file, which pairs coordIds with hosts."""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings that a gateway receives once, at start-up."""

    me: GatewayIdentity
    fleet: Fleet
    version: str
    standalone: bool
    epoch: int
    """This process's incarnation number, higher than the stored one (`core.fleet.epochs`)."""
    trace_id: TraceId
    """The trace id of presence messages and roster requests."""
    store_created_at: WallMs
    """When the store was created. An older message may already have been injected (`ledger-lost`)."""
    is_restored: bool = False
    """Whether the store took the place of another at that time."""
    highest_wall: WallMs = WallMs(0)
    """The highest wall time seen by earlier processes (`core.state.clock_guard`)."""
    received_until: WallMs = WallMs(0)
    """The latest `ts` of a message that a replaced store had received (`core.state.clock_guard`)."""
    paused: str = ""
    """The pauses in force when the previous process ended (`core.control.pause`)."""
    pool_standings: str = ""
    """The pool members' results when the previous process ended (`core.outbound.resting`)."""
    activity: str = ""
    inactive_agents: str = ""
    """The last two are what `core.notify.activity` and `core.fleet.inactive` have stored."""
    delegates: str = ""
    """What `core.model.delegates` has stored."""
    budgets: str = ""
    """The budgets of single traces when the previous process ended (`core.inbound.budgets`)."""
    refused_copies: tuple[str, ...] = ()
    """The refusals that earlier processes stored (`core.receipts.refused_copies`)."""
    requires_encryption: bool = True
    """Whether to keep clients' error texts out of presence, which is not encrypted."""
    same_project: bool = False
    """Whether a role or group selects only agents in the sender's repository, unless a send says otherwise."""
    allows_steering: bool = True
    """Whether other hosts' grants to peek, interrupt and approve apply here."""
    known_rights: str | None = None
    """The rights over this host that its operator knows of (`core.notify.rights`). None turns the notices off."""
    limits: InboxLimits = InboxLimits()
    loops: LoopLimits = LoopLimits()
    body_limit: int = 256 * 1024
    profiles: tuple[Spawnable, ...] = ()
    """The profiles from which this host can spawn agents."""
    operator_seen_at: WallMs = WallMs(0)
    """When the operator was last active (`core.notify.operator`)."""
    notify_on: tuple[str, ...] = ()
    """The events that the operator wants to be notified of (`core.notify.operator`)."""
    notify_interval_s: float = 600.0
    receipt_delay_s: float = 0.0
    """The delay of receipts that a reply may overtake (`core.state.receipt_queue`)."""
    bridged: frozenset[HostId] = frozenset()
    """The hosts that are reached through the bridge instead of the broker."""
    is_behind_link: bool = False
    """Whether this host reaches the broker through an ssh link (`core.fleet.ssh`)."""
    is_owner: bool = False
    awaits_fleet_file: bool = False
    """Hold messages from other hosts until `FleetFileChecked`, because the broker may have a revocation."""
    coordinator: CoordinatorSettings | None = None
    coordinator_error: str = ""
    """The reason why a configured coordinator cannot be used."""


class RestoredState(msgspec.Struct, frozen=True, kw_only=True):
    """The state loaded from the store at start-up."""

    entities: tuple[Entity, ...] = ()
    inbox: tuple[InboxRow, ...] = ()
    delivered: tuple[InboxRow, ...] = ()
    """The latest messages delivered to each entity, oldest first (`core.model.depth`)."""
    unmarked_replies: tuple[InboxRow, ...] = ()
    """The received replies whose requests are not recorded as answered."""
    sent: tuple[SentRow, ...] = ()
    peers: tuple[Peer, ...] = ()
    remote_entities: tuple[PeerEntity, ...] = ()
    spawns: tuple[SpawnRow, ...] = ()
    claims: tuple[Claim, ...] = ()
    erasures: tuple[Erasure, ...] = ()
    jobs: tuple[ScheduledJob, ...] = ()
    unreported: tuple[SentRow, ...] = ()
    """Failed messages that have not been reported to their senders (`core.notify.failures`)."""
    resend_bodies: Mapping[Key, bytes] = msgspec.field(default_factory=dict)
    """The bodies of outbound messages that must be resent."""
    seq: int = 0

    def jobs_of(self, *kinds: str) -> list[ScheduledJob]:
        return [job for job in self.jobs if job.what in kinds]
