"""Apply delivery receipts to the messages that this host sent.

`ReceiptHandler` handles receipts from other hosts, and `LocalReceipts` handles messages between local entities.

Invariants:
1. A receipt is accepted only if it names a message in the outbox, matches its leaf hash and comes from the recipient's
   host. FAILED is also accepted from a dead-letter reporter (a host with the `report` grant). Any other receipt is
   journaled as `not-party` and rejected. A dead-letter report can be overridden even if the reporter is also the
   recipient's host. NO_WAITER applies to a question and TOO_LATE to an answer, and both must match its turn id.
2. A receipt is recorded before it is acknowledged. A duplicate changes nothing.
3. A `stale-epoch` refusal of this host's heartbeat is used only to advance the epoch (`core.fleet.epochs`).
4. A receipt from a broadcast member that was unknown at send time is accepted, and the member gets an outbox row,
   unless it takes no broadcasts (`core.inbound.supervision`).
5. A refusal (`FAILED refused: <reason> at <host>`) can also show that the peer does not trust this host, or that this
   host is misconfigured. The reason is stored with the peer until the peer accepts a message, so that the operator can
   be shown the fix. A missing grant (`not-authorised`) concerns a single message and is not stored.
"""

from collections.abc import Callable, Mapping, Sequence

import msgspec

from fleettrio.core.fleet.offsets import ClockOffsets
from fleettrio.core.fleet.ping import Pings
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Ack, Action, AppendJournal, RecordPeer, Reject
from fleettrio.core.model.delegates import NOT_AUTHORISED
from fleettrio.core.model.envelopes import GatewayIdentity
from fleettrio.core.model.kinds import LIVE_KINDS
from fleettrio.core.model.rows import ENDED, Answer, InboxRow, Key, SentRow, SentState, Source
from fleettrio.core.receipts.dead_letters import DEAD_LETTER_REASONS
from fleettrio.core.state.loader import RowLoader
from fleettrio.core.state.outbox import Outbox
from fleettrio.core.state.outcomes import REFUSED, Receipt, refusal_reason
from fleettrio.core.state.receipt_queue import NO_WAITER, TOO_LATE, is_ended, progress_of, reason_of
from fleettrio.ids import Gid, HostId, Leaf, MsgId, Now, Tag, WallMs
from fleettrio.wire.bodies import Failed, Injected, Outcome, TurnNotice
from fleettrio.wire.envelope import Envelope, Kind, decode_envelope
from fleettrio.wire.signing import VerifiedEnvelope

REPORT = "report"
"""The dead-letter reporter's grant."""
TRUST_REASONS = ("unknown-host", "revoked", "key-generation", "wrong-fleet", "signature")
_REASON_BY_KIND: dict[str, str] = {Kind.NO_WAITER: NO_WAITER, Kind.TOO_LATE: TOO_LATE}
_KIND_BY_REASON = {NO_WAITER: Kind.ASK, TOO_LATE: Kind.ANSWER}


class ReceiptHandler:
    """Authorises receipts from other hosts and applies them to the outbox."""

    def __init__(
        self,
        me: GatewayIdentity,
        outbox: Outbox,
        loader: RowLoader,
        pings: Pings,
        offsets: ClockOffsets,
        roster: Roster,
        grants: Callable[[HostId], frozenset[str]],
        stale_epoch: Callable[[HostId, str, Now], list[Action]],
        *,
        on_ask_lost: Callable[[SentRow, Now], list[Action]],
    ) -> None:
        self._me = me
        self._grants = grants
        self._stale_epoch = stale_epoch
        self._outbox = outbox
        self._loader = loader
        self._pings = pings
        self._offsets = offsets
        self._roster = roster
        self._on_ask_lost = on_ask_lost

    def receive(self, tag: Tag, message: VerifiedEnvelope, now: Now) -> list[Action]:
        """Apply the receipts in `message` and acknowledge it, or reject it if none is authorised."""
        receipts = decode_receipts(message)
        host = message.envelope.host
        grants = self._grants(host)
        refused = [refusal_reason(receipt.reason) for receipt in receipts if receipt.reason.startswith(REFUSED)]
        if refused == ["stale-epoch"]:
            return [*self._stale_epoch(host, receipts[0].detail, now), Ack(tag)]
        if refused and (measured := self._offsets.on_response(message.envelope, now)) is not None:
            return [*measured, Ack(tag)]
        pings = self._pings.refused(host, refused[0], now) if refused else []

        def then(_: Sequence[InboxRow | None], rows: Sequence[SentRow | None], now: Now) -> list[Action]:
            parents = {
                (item.msg_id, self._me.gid): None for item, row in zip(receipts, rows, strict=True) if row is None
            }
            if not parents:
                return apply_all(rows, {}, now)

            def with_parents(_: Sequence[InboxRow | None], found: Sequence[SentRow | None], now: Now) -> list[Action]:
                return apply_all(rows, dict(zip(parents, found, strict=True)), now)

            return self._loader.look_up((), list(parents), with_parents, now)

        def apply_all(rows: Sequence[SentRow | None], parents: Mapping[Key, SentRow | None], now: Now) -> list[Action]:
            actions: list[Action] = []
            is_authorised = bool(pings)
            trace_id = message.envelope.trace_id
            for receipt, loaded in zip(receipts, rows, strict=True):
                if receipt.reason == NOT_AUTHORISED and not loaded and parents.get((receipt.msg_id, self._me.gid)):
                    is_authorised = True
                    continue
                row = self._outbox.get(receipt.key) or loaded or self._add_late_member(receipt, parents, host, now)
                # Receipts for COORD messages count only on the coordinator's vhost (`core.coordinator`).
                is_match = row is not None and row.kind != Kind.COORD and _matches(receipt, row)
                source = receipt_source(receipt, row, message.envelope, grants) if row and is_match else None
                if row is None or not source:
                    subject = (receipt.msg_id, receipt.gid, trace_id, host)
                    actions.append(AppendJournal("not-party", *subject, receipt.state[:64], receipt.reason))
                    continue
                is_authorised = True
                actions += self._apply(receipt, row, source, now)
            return [*actions, Ack(tag) if is_authorised else Reject(tag)]

        return [*pings, *self._loader.look_up((), [item.key for item in receipts], then, now)]

    def _add_late_member(
        self, receipt: Receipt, parents: Mapping[Key, SentRow | None], host: HostId, now: Now
    ) -> SentRow | None:
        """Create the outbox row for a broadcast member that was unknown at send time but is now in the roster."""
        parent = parents.get((receipt.msg_id, self._me.gid))
        member = self._roster.remote_entities.get(receipt.gid)
        if parent is None or not (parent.is_head and parent.has_leaf(receipt.leaf)):
            return None
        if member is None or member.host != host:
            return None
        row = msgspec.structs.replace(
            parent,
            gid=receipt.gid,
            to_host=host,
            state=SentState.CONFIRMED,
            reason="",
            detail="",
            said_by=Source.NONE,
            late=True,
        )
        self._outbox.accept(row, now)
        return row

    def _apply(self, receipt: Receipt, row: SentRow, source: Source, now: Now) -> list[Action]:
        actions: list[Action] = []
        host = row.to_host
        if source is Source.REPORT:
            pass  # a report says nothing about the recipient's host
        elif receipt.reason.startswith(REFUSED):
            reason = refusal_reason(receipt.reason)
            # The refusal of a key that was since replaced says nothing about this host.
            if reason in TRUST_REASONS and not self._has_old_key(row):
                actions.append(RecordPeer(self._roster.note_refusal(host, by_them=reason)))
        else:
            actions += self._pings.clear_refusal(host)
        if receipt.state == "absent" and row.kind in LIVE_KINDS:
            actions += self._on_ask_lost(row, now)
            row = self._outbox.get(row.key) or row
        return [
            *actions,
            *self._outbox.apply_receipt(row, receipt, source, now),
        ]

    def _has_old_key(self, row: SentRow) -> bool:
        return self._me.key_gen > 1 and bool(row.header) and decode_envelope(row.header).key_gen < self._me.key_gen


def receipt_source(receipt: Receipt, row: SentRow, envelope: Envelope, grants: frozenset[str]) -> Source:
    """Return the role in which the signer of `envelope` may report on `row`, if any."""
    may_report = envelope.kind == Kind.FAILED and REPORT in grants
    if row.to_host == envelope.host and not (may_report and receipt.reason in DEAD_LETTER_REASONS):
        return Source.PEER
    return Source.REPORT if may_report else Source.NONE


def _matches(receipt: Receipt, row: SentRow) -> bool:
    if receipt.turn_id:
        return (row.turn_id, row.kind) == (receipt.turn_id, _KIND_BY_REASON[receipt.reason])
    return row.has_leaf(receipt.leaf)


def decode_receipts(message: VerifiedEnvelope) -> list[Receipt]:
    """Decode the receipts in `message`. Raise `MalformedEnvelope` if its body is invalid."""
    re, body = message.envelope.re or MsgId(""), message.body
    match message.envelope.kind:
        case Kind.INJECTED:
            injected = Injected.from_bytes(body)
            state = "injected" if injected.state == "confirmed" else "unconfirmed"
            return [
                Receipt(
                    re,
                    Gid(injected.gid),
                    Leaf(injected.leaf),
                    state,
                    "",
                    "",
                    injected.via,
                    WallMs(injected.at),
                    injected.stale,
                )
            ]
        case Kind.FAILED:
            failed = Failed.from_bytes(body)
            reason, at = failed.reason, WallMs(failed.at)
            state = "expired" if refusal_reason(reason) == "expired" else "failed"
            return [Receipt(re, Gid(failed.gid), Leaf(failed.leaf), state, reason, failed.detail, "", at)]
        case Kind.NO_WAITER | Kind.TOO_LATE as kind:
            turn_notice = TurnNotice.from_bytes(body)
            at, turn_id = WallMs(turn_notice.at), message.envelope.turn_id or ""
            return [
                Receipt(
                    re,
                    Gid(turn_notice.gid),
                    Leaf(b""),
                    "failed",
                    _REASON_BY_KIND[kind],
                    turn_notice.reason,
                    "",
                    at,
                    turn_id=turn_id,
                )
            ]
        case _:
            unique = {(f.msg_id, f.gid): f for f in reversed(Outcome.from_bytes(body).fates)}
            return [
                Receipt(
                    f.msg_id, f.gid, f.leaf, f.state, f.reason, f.detail, f.via, f.at, f.stale, "",
                    f.no_reply, f.waits_for, f.progress,
                )
                for f in reversed(unique.values())
            ]  # fmt: skip


class LocalReceipts:
    """Reports delivery status between two entities on this host."""

    def __init__(self, outbox: Outbox, loader: RowLoader) -> None:
        self._outbox = outbox
        self._loader = loader

    def report(self, row: InboxRow, now: Now) -> list[Action]:
        """Apply the status of an inbox row to the sender's outbox row, without a broker."""
        state = "held" if row.state.is_open else ENDED if is_ended(row) else str(row.state)

        def then(_: Sequence[InboxRow | None], sent: Sequence[SentRow | None], now: Now) -> list[Action]:
            known = sent[0]
            if known is None:
                return []
            receipt = Receipt(*row.key, row.leaf, state, reason_of(row), row.detail, row.via, row.at, row.stale)
            if row.answer or row.waits_for or row.progress:
                task = {"waits_for": row.waits_for, "progress": progress_of(row)}
                receipt = msgspec.structs.replace(receipt, no_reply=row.answer is Answer.ENDED, **task)
            return self._outbox.apply_receipt(known, receipt, Source.PEER, now)

        return self._loader.look_up((), (row.key,), then, now)
