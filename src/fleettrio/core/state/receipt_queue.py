"""Queue delivery receipts for remote senders and resend them until the broker confirms them.

Rules:
1. A row with a pending receipt has `notified` set to false. The receipt is resent at the start of every session until
   the broker confirms it. Only a message's latest state is sent.
2. Receipts that accumulate for a host while a publish to it is in flight are sent together, up to 256 at a time.
   Nothing waits for a batch to fill. A message that a client is fetching is reported as held only if it is still queued
   shortly afterwards (`core.inbound.pull`).
3. INJECTED and FAILED each report one message. Other outcomes, and all batches, are sent as OUTCOME.
4. NO_WAITER and TOO_LATE are sent individually, ahead of other receipts.
5. A receipt for a local sender bypasses the broker, because the outbox row is on this host.
6. Receipts for other leads go through the coordinator's vhost, which has its own queue (`by_kind`).
7. The receipt for a delivered request or reply waits `delay_s`, unless another receipt is sent first. A prompt reply
   then does not compete with it for the two hosts' disks, and the receipts of a rapid exchange are sent together.
"""

import itertools
from collections.abc import Mapping

import msgspec

from fleettrio._util.answers import shorten
from fleettrio.core.fleet.link import ForReceipt
from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Action, AtCoordinator, Publish
from fleettrio.core.model.envelopes import GatewayIdentity, control
from fleettrio.core.model.handlers import CoreCallbacks
from fleettrio.core.model.rows import DELIVERED_STATES, ENDED, Answer, InboxRow, InboxState, Key
from fleettrio.core.model.timers import Timers
from fleettrio.ids import HostId, Now, Seconds, TurnId
from fleettrio.wire.bodies import Failed, Injected, Outcome, OutcomeEntry, TurnNotice
from fleettrio.wire.envelope import Kind

NO_WAITER, TOO_LATE = "no-waiter", "too-late"
"""Failure reasons: no call is listening for the question, or the asker has stopped waiting for the answer."""
BACKLOG = "backlog"
"""The detail of a `no-waiter` failure caused by a full inbox."""
MAX_RECEIPTS_PER_BATCH = 256
RETRY_S = 30.0
RECEIPT_DELAY_S = 0.1
MAX_BATCH_DETAIL, MAX_SINGLE_DETAIL = 120, 1_024
"""Character limits for `detail` in a batched and a single receipt. A full batch must fit in one message body."""
MAX_PROGRESS = 4_096
_PROGRESS_CUT = "\n[…]\n"


def is_ended(row: InboxRow) -> bool:
    """Return whether a message was delivered, and the work on it ended without a reply."""
    return row.answer is Answer.ENDED and row.state in DELIVERED_STATES


def reason_of(row: InboxRow) -> str:
    """Return the reason for a row's outcome or, if it is still queued, the reason why it is held."""
    return row.reason or (row.held if row.held and row.state is InboxState.WAITING else "")


def progress_of(row: InboxRow, room: int = MAX_PROGRESS) -> str:
    """Return a task's progress for its sender. If it is too long, keep the first and the latest part."""
    if len(row.progress) <= room:
        return row.progress
    part = (room - len(_PROGRESS_CUT)) // 2
    return row.progress[:part] + _PROGRESS_CUT + row.progress[-part:] if part > 0 else ""


def outcome_of(row: InboxRow, *, mode: str, room: int = MAX_BATCH_DETAIL, progress_room: int = 0) -> OutcomeEntry:
    """Convert a ledger row to an OUTCOME entry. A message queued for a pull client is reported as `held`."""
    state = str(row.state)
    if mode == "pull" and row.state in (InboxState.WAITING, InboxState.OFFERED):
        state = "held"
    return OutcomeEntry(
        msg_id=row.msg_id,
        gid=row.gid,
        leaf=row.leaf,
        state=ENDED if is_ended(row) else state,
        reason=reason_of(row),
        detail=shorten(row.detail, room if row.kind == Kind.STOP or is_ended(row) else MAX_BATCH_DETAIL),
        via=row.via,
        at=row.at,
        stale=row.stale[: MAX_BATCH_DETAIL - min(MAX_BATCH_DETAIL, len(row.detail))],
        no_reply=row.answer is Answer.ENDED and row.state is InboxState.UNCONFIRMED,
        progress=row.progress and progress_of(row, progress_room),
        waits_for=row.waits_for,
    )


def _receipt_content(row: InboxRow) -> OutcomeEntry:
    """Return the content of a row's receipt, for comparing two versions of the row."""
    return outcome_of(row, mode="pull", progress_room=MAX_PROGRESS)


def _may_be_delayed(row: InboxRow, is_answered: bool) -> bool:
    """Return whether the row is a request that has just reached an agent or been answered, or a delivered reply."""
    if row.stale:  # the sender should have the drift note before the reply
        return False
    if is_answered or row.kind == Kind.REPLY:
        return row.state in DELIVERED_STATES
    return row.state is InboxState.INJECTED and row.wants_reply and row.answer is not Answer.ENDED


def _ask_receipt_kind(row: InboxRow) -> Kind | None:
    """Return NO_WAITER or TOO_LATE if the row needs one of these individual receipts."""
    return _ASK_RECEIPT_KINDS.get(row.reason) if row.state is InboxState.FAILED else None


_ASK_RECEIPT_KINDS = {NO_WAITER: Kind.NO_WAITER, TOO_LATE: Kind.TOO_LATE}


class ReceiptQueue:
    """The pending receipts for each remote host, with at most one publish per host in flight."""

    timer = "notice"

    def __init__(
        self,
        me: GatewayIdentity,
        links: Links,
        timers: Timers,
        roster: Roster,
        *,
        by_kind: Mapping[str, ReceiptQueue],
        callbacks: CoreCallbacks,
        delay_s: float = 0.0,
    ) -> None:
        self._delay_s = delay_s
        self._me = me
        self._links = links
        self._timers = timers
        self._roster = roster
        self._by_kind = by_kind
        """Queues for the message kinds whose receipts use another broker."""
        self._callbacks = callbacks
        self._pending: dict[HostId, dict[Key, InboxRow]] = {}
        """Rows in sending order. Those that need an individual receipt come first."""
        self._due: dict[HostId, None] = {}
        """The hosts to send to at the end of the current event batch."""
        self._in_flight: set[HostId] = set()

    def as_sent(self, row: InboxRow) -> InboxRow:
        """Return the row with the recipient gid that its sender used."""
        return row

    def is_remote(self, host: HostId) -> bool:
        """Return whether receipts for `host` go through the broker and so stay pending until confirmed."""
        return host != self._me.host

    def pending_count(self, host: HostId) -> int:
        """Return the number of receipts for `host` that the broker has not confirmed."""
        return len(self._pending.get(host, ()))

    def enqueue(self, row: InboxRow, now: Now, *, is_answered: bool = False) -> list[Action]:
        """Queue a receipt with the row's current state. The caller must store the row."""
        if delegate := self._by_kind.get(row.kind):
            return delegate.enqueue(row, now)
        if not self.is_remote(row.from_host):
            return self._callbacks.local_receipt(row, now)
        self.add_pending(row)
        if self._delay_s and _may_be_delayed(row, is_answered):
            self._timers.set_if_earlier((self.timer, row.from_host), Seconds(now.mono + self._delay_s))
        else:
            self._due[row.from_host] = None
        return []

    def add_pending(self, row: InboxRow) -> None:
        """Include the row in the next receipt to its sender's host, without triggering a publish."""
        if delegate := self._by_kind.get(row.kind):
            delegate.add_pending(row)
            return
        key, pending = row.key, self._pending.setdefault(row.from_host, {})
        pending[key] = row
        if _ask_receipt_kind(row):
            self._pending[row.from_host] = {key: row, **pending}

    def discard(self, row: InboxRow) -> None:
        """Drop a pending receipt because its state was reported in another way or rolled back."""
        if delegate := self._by_kind.get(row.kind):
            delegate.discard(row)
            return
        pending = self._pending.get(row.from_host, {})
        pending.pop(row.key, None)
        if not pending:
            self._pending.pop(row.from_host, None)

    def session_opened(self, _: Now) -> list[Action]:
        self._in_flight.clear()
        self.send_all()
        return []

    def send_all(self) -> None:
        """Make every pending receipt due, including the delayed ones."""
        self._due = dict.fromkeys(self._pending)

    def retry(self, host: HostId, _: Now) -> list[Action]:
        self._due[host] = None
        return []

    def on_publish_result(self, purpose: ForReceipt, result: str, now: Now) -> tuple[list[InboxRow], list[Action]]:
        """Handle a receipt's publish result, and schedule a retry or the next batch.

        Returns the rows whose latest state is now confirmed, and any follow-up actions.
        """
        if delegate := self._by_kind.get(purpose.rows[0].kind):
            return delegate.on_publish_result(purpose, result, now)
        self._in_flight.discard(purpose.host)
        if result != "confirmed":
            self._timers.set((self.timer, purpose.host), Seconds(now.mono + RETRY_S))
            return [], []
        pending, confirmed = self._pending.get(purpose.host, {}), list[InboxRow]()
        for row in purpose.rows:
            key = row.key
            newest = pending.get(key)
            if newest is not None and (newest is row or _receipt_content(newest) == _receipt_content(row)):
                confirmed.append(newest)
                del pending[key]
        if not pending:
            self._pending.pop(purpose.host, None)
        self._due[purpose.host] = None
        return confirmed, []

    def flush(self, now: Now) -> list[Action]:
        """Publish the pending receipts of every host that is due."""
        if not self._due:
            return []
        due, self._due = self._due, {}
        return [action for host in due for action in self._flush_host(host, now)]

    def _flush_host(self, host: HostId, now: Now) -> list[Action]:
        pending = self._pending.get(host)
        if not pending or host in self._in_flight or not self._links.link_for(host, Kind.OUTCOME).is_open:
            return []
        first = next(iter(pending.values()))
        rows = (
            (first,) if _ask_receipt_kind(first) else tuple(itertools.islice(pending.values(), MAX_RECEIPTS_PER_BATCH))
        )
        self._in_flight.add(host)
        return [self._publish(host, rows, now)]

    def _publish(self, host: HostId, rows: tuple[InboxRow, ...], now: Now) -> Publish | AtCoordinator:
        purpose = ForReceipt(host, rows)
        first = self.as_sent(rows[0])
        if kind := _ask_receipt_kind(first):
            notice = TurnNotice(gid=first.gid, reason=first.detail[:64], at=first.at)
            envelope = control(self._me, kind, host, trace_id=first.trace_id, now=now, re=first.msg_id)
            envelope = msgspec.structs.replace(envelope, turn_id=TurnId(first.turn_id))
            return self._links.publish(purpose, envelope, notice.to_bytes())
        if (
            len(rows) == 1
            and first.state is InboxState.INJECTED
            and not (is_ended(first) or first.progress or first.waits_for)
        ):
            injected = Injected(
                gid=first.gid, leaf=first.leaf, state="confirmed", via=first.via, at=first.at, stale=first.stale
            )
            envelope = control(self._me, Kind.INJECTED, host, trace_id=first.trace_id, now=now, re=first.msg_id)
            return self._links.publish(purpose, envelope, injected.to_bytes())
        if len(rows) == 1 and first.state is InboxState.FAILED:
            detail = shorten(first.detail, MAX_SINGLE_DETAIL)
            failed = Failed(gid=first.gid, leaf=first.leaf, reason=first.reason, detail=detail, at=first.at)
            envelope = control(self._me, Kind.FAILED, host, trace_id=first.trace_id, now=now, re=first.msg_id)
            return self._links.publish(purpose, envelope, failed.to_bytes())
        # The result of a STOP and the cause of a failed turn can be long, so they may use the room of absent entries.
        room = min(MAX_SINGLE_DETAIL, MAX_BATCH_DETAIL * MAX_RECEIPTS_PER_BATCH // len(rows))
        progress_room = min(MAX_PROGRESS, 4 * MAX_PROGRESS // (sum(bool(row.progress) for row in rows) or 1))
        outcome = Outcome(
            fates=tuple(
                outcome_of(
                    self.as_sent(row), mode=self._roster.delivery_mode(row.gid), room=room, progress_room=progress_room
                )
                for row in rows
            )
        )
        envelope = control(self._me, Kind.OUTCOME, host, trace_id=first.trace_id, now=now, re=first.msg_id)
        return self._links.publish(purpose, envelope, outcome.to_bytes())
