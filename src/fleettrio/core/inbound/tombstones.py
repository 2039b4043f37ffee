"""Cancel messages that may not have arrived yet, using placeholder rows in the ledger.

A *tombstone* stands for a message that was superseded, or a question that was abandoned, before it arrived:
1. It has no leaf hash, because the content is unknown. When the message arrives, it is recorded with its own leaf and
   acknowledged, and its body is discarded.
2. It is kept only for the longest lifetime that the message could have.

A *recall marker* records a RECALL for a message that has not arrived:
1. Answering `recalled` guarantees that the message with the named leaf is never delivered.
2. The message's origin is unknown until it arrives, and any host may recall any id. One row therefore holds the markers
   of several hosts. They do not displace each other, and each blocks only its own host's message.
3. A marker never replaces a message that has arrived. Only the host that sent such a message can recall it.
4. Markers are rate-limited per host (`RECALL_RATE`). Above the limit there is no guarantee: the answer is `absent`, and
   the message is delivered if it arrives. The sender repeats the RECALL, as it does for any unresolved recall.

A *superseded* message is not delivered, whether it arrives before or after its replacement:

    (not arrived) ──superseded──► tombstone ──message arrives──► superseded, receipt sent
    waiting ──superseded──► superseded, receipt sent
    offered ──superseded──► unconfirmed(offered) when its lease ends

1. Only the original sender can supersede a message. Another sender's tombstone has no effect.
2. A message that is being injected or was already delivered is left unchanged.
"""

from collections.abc import Sequence

import msgspec

from fleettrio.core.inbound.pull import PullDelivery
from fleettrio.core.inbound.rate_limit import Rate
from fleettrio.core.model.actions import Action, RecordInbox
from fleettrio.core.model.rows import Answer, InboxRow, InboxState, Key, SentRow
from fleettrio.core.state.clock_guard import LEDGER_LOST
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.loader import RowLoader
from fleettrio.core.state.receipt_queue import ReceiptQueue
from fleettrio.ids import Gid, HostId, Leaf, MsgId, Now, TraceId, WallMs, short_id
from fleettrio.wire.envelope import Envelope, Kind, longest_lifetime_ms
from fleettrio.wire.gids import msg_id_wall_ms

_NO_LEAF = Leaf(b"")

RECALL_RATE = Rate(burst=4_096, interval_ms=120_000)
"""Recall markers per host: more than an honest host needs after a day's outage, but few enough to store."""
RECALL_LIMIT = "recall-limit"
"""Reason code: the recall was not recorded because its host exceeded `RECALL_RATE`."""
_SEPARATOR = ", "


def is_tombstone(row: InboxRow) -> bool:
    """Return whether `row` stands for a message that was superseded or abandoned before it arrived."""
    return row.leaf == _NO_LEAF


def superseded_tombstone(older: MsgId, newer: InboxRow, detail: str, now: Now) -> InboxRow | None:
    """Build a tombstone for `older`, which `newer` supersedes. Return None if `older` must have expired."""
    until = WallMs(min(msg_id_wall_ms(older), now.wall) + longest_lifetime_ms(Kind.SEND))
    if until <= now.wall:
        return None
    return msgspec.structs.replace(
        newer,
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


def abandoned_tombstone(key: Key, notice: Envelope, reason: str, now: Now) -> InboxRow:
    """Build a tombstone for a question whose ABANDONED notice arrived first, so that it is never delivered."""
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


def is_recall_marker(row: InboxRow) -> bool:
    """Return whether `row` records a RECALL of a message that has not arrived."""
    return row.state is InboxState.RECALLED and not row.kind


def leaf_for(row: InboxRow, host: HostId) -> Leaf | None:
    """Return the leaf that `row` records for a message from `host`, or None if only other hosts recalled it."""
    return _recalled_leaves(row).get(host) if is_recall_marker(row) else row.leaf


def is_replaceable(row: InboxRow, host: HostId) -> bool:
    """Return whether `host` may send another copy of a task under this id: this one has ended without an answer."""
    if is_recall_marker(row):
        return host in _recalled_leaves(row)
    has_ended = row.state is InboxState.RECALLED or (row.answer is Answer.ENDED and not row.state.is_open)
    return has_ended and row.kind == Kind.SEND and row.from_host == host and not row.pending


def marker_for_host(row: InboxRow, host: HostId) -> InboxRow:
    """Return a recall marker as it is reported to `host`, without the entries of other hosts."""
    return msgspec.structs.replace(row, from_host=host, leaf=_recalled_leaves(row)[host], detail="")


def recall_marker(
    before: InboxRow | None,
    msg_id: MsgId,
    gid: Gid,
    leaf: Leaf,
    host: HostId,
    expires_at: WallMs,
    trace_id: TraceId,
    now: Now,
) -> InboxRow:
    """Build the marker for a RECALL from `host`, keeping other hosts' entries from the existing row `before`.

    The marker's lifetime is capped at the longest message lifetime, whatever `expires_at` the host supplied.
    """
    leaves = _recalled_leaves(before) if before is not None and is_recall_marker(before) else {}
    leaves = {host: leaf, **{other: other_leaf for other, other_leaf in leaves.items() if other != host}}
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
        expires_at=max(until, before.expires_at) if before is not None and len(leaves) > 1 else until,
        arrived_at=now.wall,
        at=now.wall,
        seq=0,
        size=0,
        detail=_SEPARATOR.join(f"{other} {other_leaf.hex()}" for other, other_leaf in leaves.items() if other != host),
    )


def _recalled_leaves(row: InboxRow) -> dict[HostId, Leaf]:
    """Return the leaf that each recalling host named.

    The latest recall is in the row's own fields, and earlier ones are encoded in `detail`.
    """
    others = [item.partition(" ") for item in row.detail.split(_SEPARATOR) if item]
    return {row.from_host: row.leaf, **{HostId(host): Leaf(bytes.fromhex(leaf)) for host, _, leaf in others}}


class SupersedeHandler:
    """Cancels superseded messages and applies tombstones to late arrivals."""

    def __init__(self, ledger: Ledger, pull_delivery: PullDelivery, receipts: ReceiptQueue, loader: RowLoader) -> None:
        self._ledger = ledger
        self._pull_delivery = pull_delivery
        self._receipts = receipts
        self._loader = loader

    def supersede(self, older: MsgId, newer: InboxRow, now: Now) -> list[Action]:
        """Cancel the message `older` in favour of `newer`, or leave a tombstone if it has not arrived."""

        if older == newer.msg_id:
            return []

        def then(rows: Sequence[InboxRow | None], _: Sequence[SentRow | None], now: Now) -> list[Action]:
            row = rows[0]
            return self._add_tombstone(older, newer, now) if row is None else self._cancel(row, newer, now)

        return self._loader.look_up([(older, newer.gid)], (), then, now)

    def _cancel(self, row: InboxRow, newer: InboxRow, now: Now) -> list[Action]:
        if row.sender != newer.sender:
            return []
        if row.state is InboxState.OFFERED:
            self._pull_delivery.withdraw(row)
        if row.state is not InboxState.WAITING:
            return []
        ended = self._ledger.finish_undelivered(row, now, InboxState.SUPERSEDED, detail=_superseded_by(newer))
        return [*ended, *self._ledger.check_full(row.gid, now)]

    def _add_tombstone(self, older: MsgId, newer: InboxRow, now: Now) -> list[Action]:
        tombstone = superseded_tombstone(older, newer, _superseded_by(newer), now)
        if tombstone is None:
            return []
        self._ledger.recent.put(tombstone.key, tombstone)
        return [RecordInbox(tombstone)]

    def apply_tombstone(self, row: InboxRow, tombstone: InboxRow, now: Now) -> list[Action] | None:
        """Finish a newly arrived message as its tombstone specifies, and queue a receipt.

        Return None if the tombstone belongs to another sender. An abandoned question needs no receipt, because its own
        host abandoned it. A message that predates this store may have been delivered before it was superseded.
        """
        is_abandoned = tombstone.state is InboxState.RECALLED
        if (tombstone.from_host != row.from_host) if is_abandoned else (tombstone.sender != row.sender):
            return None
        may_be_delivered = row.repeat and not is_abandoned
        row = msgspec.structs.replace(
            row,
            state=InboxState.UNCONFIRMED if may_be_delivered else tombstone.state,
            reason=LEDGER_LOST if may_be_delivered else tombstone.reason,
            detail=tombstone.detail,
            notified=is_abandoned or not self._receipts.is_remote(row.from_host),
        )
        self._ledger.recent.put(row.key, row)
        return [RecordInbox(row, tombstone), *([] if is_abandoned else self._receipts.enqueue(row, now))]


def _superseded_by(row: InboxRow) -> str:
    return f"by {short_id(row.msg_id)}"
