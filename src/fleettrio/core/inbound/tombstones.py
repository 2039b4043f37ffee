"""Rows of messages that are over before they came: replaced by their sender, or questions of a turn that has ended.

Rules:
1. A tombstone has no leaf, since nobody here knows the message: it is a row of its own, and the message that comes for
   it is recorded under its leaf.
2. It is kept as long as the message could live, and no longer.

What was called back before it came: the traces that RECALLs leave where there is no message yet.

Rules:
1. A host that is told `recalled` has a promise: what it named, a message with that leaf, is never delivered.
2. Who the message comes from is not known before it is here, and any host of the fleet may call back anything. So the
   traces of several hosts stand beside each other in one row: none takes away another one's promise, and each stands
   in the way of its own host's message alone.
3. A message that is here, or was, is no trace: nobody but its own host has a say in it.
4. What one host may leave behind is bounded (`PER_HOST`). Over it nothing is promised: the message is `absent`, and
   lands when it comes. Whoever called it back does so again, as for any that is not settled.

A message that its own sender replaces is not delivered any more, whichever of the two comes first.

    (not come yet) ──replaced──► tombstone ──it comes──► superseded, told
    waiting ──replaced──► superseded, told
    offered ──replaced──► unconfirmed(offered) with the end of its lease

Rules:
1. Only the same `from` has a say. A tombstone of another sender stands in nobody's way.
2. What an agent is being shown, or was, stays as it is.
3. What comes for a tombstone (`tombstones`) is recorded under its leaf and acknowledged; its body is not kept.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from fleettrio.core.inbound.pull import PullDelivery
from fleettrio.core.inbound.rate_limit import Pace
from fleettrio.core.model.actions import Action, RecordInbox
from fleettrio.core.model.rows import InboxRow, InboxState, Key, SentRow
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.loader import RowLoader
from fleettrio.core.state.receipt_queue import ReceiptQueue
from fleettrio.ids import Gid, HostId, Leaf, MsgId, Now, TraceId, WallMs, short_id
from fleettrio.wire.envelope import Envelope, Kind, longest_lifetime_ms
from fleettrio.wire.gids import msg_id_wall_ms

__all__ = (
    "PER_HOST",
    "RECALL_LIMIT",
    "Supersedes",
    "as_told",
    "is_tombstone",
    "is_trace",
    "leaf_for",
    "of_abandoned",
    "of_replaced",
    "trace",
)

_NO_LEAF = Leaf(b"")

PER_HOST = Pace(at_once=4_096, every_ms=120_000)
"""Traces: more than an honest host calls back after a day without the broker, and few enough to keep of each."""
RECALL_LIMIT = "recall-limit"
"""Why a message that has not come is not marked as called back."""
_BETWEEN = ", "


def is_tombstone(row: InboxRow) -> bool:
    """True for the row of a message that was replaced, or a question that was abandoned, before it came."""
    return row.leaf == _NO_LEAF


def of_replaced(older: MsgId, by: InboxRow, detail: str, now: Now) -> InboxRow | None:
    """`by` replaces a message that has not come; None for one that could not live any more."""
    until = WallMs(min(msg_id_wall_ms(older), now.wall) + longest_lifetime_ms(Kind.SEND))
    if until <= now.wall:
        return None
    return msgspec.structs.replace(
        by,
        msg_id=older,
        leaf=_NO_LEAF,
        state=InboxState.SUPERSEDED,
        detail=detail,
        expires_at=until,
        at=now.wall,
        seq=0,
        size=0,
        notified=True,
        re=None,
        has_causal=False,
        supersedes=None,
        claim="",
    )


def of_abandoned(key: Key, notice: Envelope, reason: str, now: Now) -> InboxRow:
    """`notice` overtook its question: when that comes, it is acknowledged and shown to nobody."""
    return InboxRow(
        msg_id=key[0],
        gid=key[1],
        leaf=_NO_LEAF,
        state=InboxState.RECALLED,
        kind=str(Kind.ASK),
        sender=Gid(""),
        from_host=HostId(notice.host),
        trace_id=notice.trace_id,
        ts=now.wall,
        expires_at=WallMs(now.wall + longest_lifetime_ms(Kind.ASK)),
        arrived_at=now.wall,
        at=now.wall,
        seq=0,
        size=0,
        reason=reason,
        turn_id=notice.turn_id or "",
    )


def is_trace(row: InboxRow) -> bool:
    """True for a row that a RECALL made."""
    return row.state is InboxState.RECALLED and not row.kind


def leaf_for(row: InboxRow, host: HostId) -> Leaf | None:
    """The leaf under which a message of `host` is known by this row; None when the row is not in its way."""
    return _named(row).get(host) if is_trace(row) else row.leaf


def as_told(row: InboxRow, host: HostId) -> InboxRow:
    """A trace as `host` is told of it: as if there were no other."""
    return msgspec.structs.replace(row, from_host=host, leaf=_named(row)[host], detail="")


def trace(
    before: InboxRow | None,
    msg_id: MsgId,
    gid: Gid,
    leaf: Leaf,
    host: HostId,
    expires_at: WallMs,
    trace_id: TraceId,
    now: Now,
) -> InboxRow:
    """`host` calls back what has not come; `before` is what is here in its place.

    Kept no longer than any message may live, whatever the other host says.
    """
    named = _named(before) if before is not None and is_trace(before) else {}
    named = {host: leaf, **{other: theirs for other, theirs in named.items() if other != host}}
    until = min(expires_at, WallMs(now.wall + longest_lifetime_ms(Kind.REPLY)))
    return InboxRow(
        msg_id=msg_id,
        gid=gid,
        leaf=leaf,
        state=InboxState.RECALLED,
        kind="",
        sender=Gid(""),
        from_host=host,
        trace_id=trace_id,
        ts=now.wall,
        expires_at=max(until, before.expires_at) if before is not None and len(named) > 1 else until,
        arrived_at=now.wall,
        at=now.wall,
        seq=0,
        size=0,
        detail=_BETWEEN.join(f"{other} {theirs.hex()}" for other, theirs in named.items() if other != host),
    )


def _named(row: InboxRow) -> dict[HostId, Leaf]:
    """Who has called it back, and the leaf that each of them named: the latest first, the others in `detail`."""
    others = [item.partition(" ") for item in row.detail.split(_BETWEEN) if item]
    return {row.from_host: row.leaf, **{HostId(host): Leaf(bytes.fromhex(leaf)) for host, _, leaf in others}}


class Supersedes:
    def __init__(self, ledger: Ledger, pull_delivery: PullDelivery, receipts: ReceiptQueue, loader: RowLoader) -> None:
        self._ledger = ledger
        self._pull_delivery = pull_delivery
        self._receipts = receipts
        self._loader = loader

    def replaces(self, older: MsgId, by: InboxRow, now: Now) -> list[Action]:
        """`by` came, which replaces `older`."""

        if older == by.msg_id:
            return []

        def then(rows: Sequence[InboxRow | None], _: Sequence[SentRow | None], now: Now) -> list[Action]:
            row = rows[0]
            return self._bury(older, by, now) if row is None else self._end(row, by, now)

        return self._loader.look_up([(older, by.gid)], (), then, now)

    def _end(self, row: InboxRow, by: InboxRow, now: Now) -> list[Action]:
        if row.sender != by.sender:
            return []
        if row.state is InboxState.OFFERED:
            self._pull_delivery.end_with_lease(row)
        if row.state is not InboxState.WAITING:
            return []
        ended = self._ledger.finish_undelivered(row, now, InboxState.SUPERSEDED, detail=_by(by))
        return [*ended, *self._ledger.check_full(row.gid, now)]

    def _bury(self, older: MsgId, by: InboxRow, now: Now) -> list[Action]:
        grave = of_replaced(older, by, _by(by), now)
        if grave is None:
            return []
        self._ledger.recent.put(grave.key, grave)
        return [RecordInbox(grave)]

    def came(self, row: InboxRow, grave: InboxRow, now: Now) -> list[Action] | None:
        """What a tombstone was for has come: it ends, and its sender is told. None: it is another sender's.

        Of an abandoned question its host need not be told: it said so itself.
        """
        is_abandoned = grave.state is InboxState.RECALLED
        if (grave.from_host != row.from_host) if is_abandoned else (grave.sender != row.sender):
            return None
        row = msgspec.structs.replace(
            row,
            state=grave.state,
            reason=grave.reason,
            detail=grave.detail,
            notified=is_abandoned or not self._receipts.is_owed(row.from_host),
        )
        self._ledger.recent.put(row.key, row)
        return [RecordInbox(row, grave), *([] if is_abandoned else self._receipts.owe(row, now))]


def _by(row: InboxRow) -> str:
    return f"by {short_id(row.msg_id)}"
