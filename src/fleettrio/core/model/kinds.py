"""The properties of each message kind, and the sets derived from them.

Every `Kind` has one row, and no column has a default, so a new kind cannot get a property by omission. `wire` defines
the rest: categories, lifetimes, required fields and grants.
"""

import enum
from collections.abc import Callable, Mapping

import msgspec

from fleettrio.core.model.tiers import Lane, Tier
from fleettrio.wire.kinds import Kind


class Tracking(enum.IntEnum):
    """How a sender follows a message. Each level includes the lower ones."""

    NONE = 0
    RECEIPT = 1
    """The recipient's host sends a receipt."""
    QUERY = 2
    """The sender can query the outcome, and a relay reports a failure to forward the message."""
    RECALL = 3
    """The sender can recall the message."""


class Row(msgspec.Struct, frozen=True):
    """How gateways and relays treat one kind of message."""

    tier: Tier
    tracking: Tracking
    persistent: bool
    """It must survive a broker restart. The other kinds are worthless when late."""
    fanout: bool
    """It goes to any number of queues, so reaching none is not an error."""
    announced: bool
    """Heartbeats list it as supported. Kinds that use only the coordinator's broker or the bridge are not listed."""
    refusal_reported: bool
    """A host that refuses it sends FAILED. Hosts would loop if they reported the receipts that they refuse."""
    dead_letter_reported: bool
    """Its dead letters are reported to the sender and kept."""
    needs_courier: bool
    """It is useless without a prompt response, so it is sent to a bridged host only while a courier is connected."""
    short_lived: bool
    """If it expires on the bridge, it is discarded without a refusal, because nothing waits for it any more."""
    outlasts_trust: bool
    """It may still be sent to or from a revoked host."""
    ends_elsewhere: bool
    """Removing its host does not end it: a question ends with its asker's wait, and COORD has its own fleet."""
    live: bool
    """A caller is blocked waiting for it or for its answer."""
    answer: bool
    """It is an agent's response to the message that `re` names."""


Y, _ = True, False
# fmt: off
ROWS: Mapping[str, Row] = {
    #                                                      persistent
    #                                                      │  fanout
    #                                                      │  │  announced
    #                                                      │  │  │  refusal_reported
    #                                                      │  │  │  │  dead_letter_reported
    #                                                      │  │  │  │  │  needs_courier
    #                                                      │  │  │  │  │  │  short_lived
    #                                                      │  │  │  │  │  │  │  outlasts_trust
    #                                                      │  │  │  │  │  │  │  │  ends_elsewhere
    #                                                      │  │  │  │  │  │  │  │  │  live
    #                    tier            tracking          │  │  │  │  │  │  │  │  │  │  answer
    Kind.SEND:       Row(Tier.BULK,      Tracking.RECALL,  Y, _, Y, Y, Y, _, _, _, _, _, _),
    Kind.REPLY:      Row(Tier.BULK,      Tracking.RECALL,  Y, _, Y, Y, Y, _, _, _, _, _, Y),
    Kind.ASK:        Row(Tier.BULK,      Tracking.RECALL,  _, _, Y, Y, Y, Y, _, _, Y, Y, _),
    Kind.ANSWER:     Row(Tier.BULK,      Tracking.RECALL,  _, _, Y, Y, _, _, _, _, _, Y, Y),
    Kind.BROADCAST:  Row(Tier.BULK,      Tracking.RECALL,  Y, Y, Y, Y, Y, _, _, _, _, _, _),
    Kind.COORD:      Row(Tier.BULK,      Tracking.RECEIPT, Y, _, _, Y, Y, _, _, _, Y, _, _),
    Kind.SPAWN:      Row(Tier.CONTROL,   Tracking.QUERY,   Y, _, Y, Y, Y, Y, _, _, _, _, _),
    Kind.STOP:       Row(Tier.CONTROL,   Tracking.QUERY,   Y, _, Y, Y, Y, Y, _, _, _, _, _),
    Kind.RECALL:     Row(Tier.CONTROL,   Tracking.NONE,    Y, _, Y, Y, _, _, _, Y, _, _, _),
    Kind.QUERY:      Row(Tier.CONTROL,   Tracking.NONE,    Y, _, Y, Y, _, Y, Y, _, _, _, _),
    Kind.TRACE:      Row(Tier.TELEMETRY, Tracking.NONE,    _, _, Y, Y, _, Y, Y, _, _, _, _),
    Kind.TRACED:     Row(Tier.TELEMETRY, Tracking.NONE,    _, _, Y, _, _, _, Y, _, _, _, _),
    Kind.ROSTER_ASK: Row(Tier.CONTROL,   Tracking.NONE,    Y, _, Y, _, _, _, _, _, _, _, _),
    Kind.ROSTER:     Row(Tier.CONTROL,   Tracking.NONE,    Y, _, Y, _, _, _, _, _, _, _, _),
    Kind.PING:       Row(Tier.LIVENESS,  Tracking.NONE,    _, _, Y, Y, _, Y, Y, _, _, _, _),
    Kind.PONG:       Row(Tier.LIVENESS,  Tracking.NONE,    _, _, Y, _, _, _, Y, _, _, _, _),
    Kind.RPC:        Row(Tier.CONTROL,   Tracking.NONE,    Y, _, Y, Y, _, Y, Y, _, _, _, _),
    Kind.PAUSE:      Row(Tier.CONTROL,   Tracking.QUERY,   Y, _, Y, Y, _, _, _, _, _, _, _),
    Kind.DIRECTORY:  Row(Tier.CONTROL,   Tracking.NONE,    Y, _, _, _, _, _, _, _, _, _, _),
    Kind.FLEET_FILE: Row(Tier.CONTROL,   Tracking.NONE,    Y, _, Y, Y, _, _, _, _, _, _, _),
    Kind.WANT:       Row(Tier.CONTROL,   Tracking.NONE,    Y, _, Y, _, _, _, Y, _, _, _, _),
    Kind.NO_FILES:   Row(Tier.CONTROL,   Tracking.NONE,    Y, _, Y, _, _, _, Y, _, _, _, _),
    Kind.STEER:      Row(Tier.CONTROL,   Tracking.NONE,    _, _, Y, _, _, Y, Y, _, _, _, _),
    Kind.STEERED:    Row(Tier.CONTROL,   Tracking.NONE,    _, _, Y, _, _, _, Y, _, _, _, _),
    Kind.CHUNK:      Row(Tier.FILES,     Tracking.NONE,    Y, _, Y, _, _, _, Y, _, _, _, _),
    Kind.INJECTED:   Row(Tier.CONTROL,   Tracking.NONE,    Y, _, Y, _, _, _, _, Y, _, _, _),
    Kind.FAILED:     Row(Tier.CONTROL,   Tracking.NONE,    Y, _, Y, _, _, _, _, Y, _, _, _),
    Kind.NO_WAITER:  Row(Tier.CONTROL,   Tracking.NONE,    Y, _, Y, _, _, _, _, Y, _, _, _),
    Kind.TOO_LATE:   Row(Tier.CONTROL,   Tracking.NONE,    Y, _, Y, _, _, _, _, Y, _, _, _),
    Kind.ABANDONED:  Row(Tier.CONTROL,   Tracking.NONE,    Y, _, Y, _, _, _, _, Y, _, _, _),
    Kind.OUTCOME:    Row(Tier.CONTROL,   Tracking.NONE,    Y, _, Y, _, _, _, _, Y, _, _, _),
    Kind.PRESENCE:   Row(Tier.LIVENESS,  Tracking.NONE,    _, Y, Y, _, _, _, _, _, _, _, _),
}
UNKNOWN_KIND =       Row(Tier.CONTROL,   Tracking.NONE,    Y, _, _, Y, _, _, _, _, _, _, _)
"""The row for kinds that only a later release defines."""
# fmt: on


def _kinds(has: Callable[[Row], bool]) -> frozenset[str]:
    """Return the kinds that have a property. No set can list the unknown kinds, so they must lack it."""
    if has(UNKNOWN_KIND):
        raise ValueError("unknown kinds have this property; select the kinds that lack it instead")
    return frozenset(kind for kind in Kind if has(ROWS[kind]))


RECEIPTED_KINDS = _kinds(lambda row: row.tracking >= Tracking.RECEIPT)
QUERYABLE_KINDS = _kinds(lambda row: row.tracking >= Tracking.QUERY)
RECALLABLE_KINDS = _kinds(lambda row: row.tracking >= Tracking.RECALL)
FANOUT_KINDS = _kinds(lambda row: row.fanout)
NEVER_REPORTED = _kinds(lambda row: not row.refusal_reported)
REPORTED_KINDS = _kinds(lambda row: row.dead_letter_reported)
NEEDS_COURIER = _kinds(lambda row: row.needs_courier)
SHORT_LIVED = _kinds(lambda row: row.short_lived)
OUTLASTS_TRUST = _kinds(lambda row: row.outlasts_trust)
ENDS_ELSEWHERE = _kinds(lambda row: row.ends_elsewhere)
LIVE_KINDS = _kinds(lambda row: row.live)
ANSWER_KINDS = _kinds(lambda row: row.answer)
RETRYABLE_KINDS = RECALLABLE_KINDS - LIVE_KINDS
SUPPORTED_KINDS = tuple(str(kind) for kind in Kind if ROWS[kind].announced)
_TRANSIENT_KINDS = _kinds(lambda row: not row.persistent)
_DATA_KINDS = _kinds(lambda row: row.tier < Tier.CONTROL)


def is_persistent(kind: str) -> bool:
    """Return whether messages of this kind must survive a broker restart."""
    return kind not in _TRANSIENT_KINDS


def tier_of(kind: str) -> Tier:
    """Return the tier of a message kind."""
    return ROWS.get(kind, UNKNOWN_KIND).tier


def lane_of(kind: str) -> Lane:
    """Return the lane on which a message kind is published."""
    return Lane.DATA if kind in _DATA_KINDS else Lane.CONTROL
