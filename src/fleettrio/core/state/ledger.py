"""The in-memory state of inbound messages, and each recipient's delivery queue.

The store holds every row. The ledger holds only the open ones (`waiting`, `injecting`, `offered`). A finished row stays
briefly in a cache of recent rows, and after that is loaded from the store when an event needs it.
"""

import heapq
import itertools
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterator

import msgspec

from fleettrio.core.fleet.link import ForReceipt
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Action, OpenInbox, PauseInbox, RecordInbox
from fleettrio.core.model.endings import SESSION_ENDED
from fleettrio.core.model.expiry import is_kept_until_read
from fleettrio.core.model.rows import CALL, Answer, Entity, InboxRow, InboxState, Key
from fleettrio.core.model.settings import InboxLimits
from fleettrio.core.model.timers import EARLIEST, Timers, at_wall
from fleettrio.core.model.topology import InboxQueue, inbox_of
from fleettrio.core.state.clock_guard import LEDGER_LOST
from fleettrio.core.state.outcomes import DELIVERIES, NO_REPLY_DETAILS
from fleettrio.core.state.receipt_queue import ReceiptQueue
from fleettrio.core.state.recent import Recent
from fleettrio.ids import Gid, Now, Seconds
from fleettrio.wire.kinds import Kind

LOOKAHEAD = 256
"""The number of keys that an iterator copies from a queue at first. Few callers read further."""

_Queue = OrderedDict[Key, InboxRow]

_NOBODY_WORKS = (LEDGER_LOST, DELIVERIES, SESSION_ENDED)
RESUME_BELOW = 0.8
UNDO_RETRY_S = 5.0
ANNOUNCE_S = 1.0
FULL_TIMER = "inbox-full"
"""Fires when an inbox has become full, because replies may now be waiting behind other messages."""


def urgency(row: InboxRow) -> tuple[int, int]:
    """Return the sort key that orders messages from different senders. The lowest is delivered first."""
    return -row.priority, row.seq


class RecipientQueue:
    """The queued messages of one recipient, in delivery order.

    Messages with the same sender and `when` are delivered in order of arrival. Among the first messages of all such
    groups, the highest `priority` goes next, and then the earliest arrival.

    The cost of `queues` and `in_order` depends on the rows read, not on the size of the backlog. Rows may be removed
    during those iterations.
    """

    def __init__(self) -> None:
        self._queues: dict[tuple[Gid, str], _Queue] = {}
        self._unsorted: set[tuple[Gid, str]] = set()
        """The queues that need sorting because a row was requeued out of order."""
        self._oldest: InboxRow | None = None
        """None if the queue is empty, or if the oldest row was removed and `oldest` has yet to find the next."""
        self.replies: dict[Key, Key] = {}
        """The first queued reply to each sent message."""
        self._further_replies: dict[Key, Key] = {}
        """The sent message of each queued reply that is not in `replies`."""
        self.count = 0
        self.bytes = 0

    def add(self, row: InboxRow) -> None:
        """Add or replace a row in order of arrival. A requeued row returns to its original position."""
        name = (row.sender, row.when)
        queue = self._queues.setdefault(name, OrderedDict())
        key = row.key
        if key not in queue:
            if row.re is not None and self.replies.setdefault((row.re, row.sender), key) != key:
                self._further_replies[key] = row.re, row.sender
            self.count += 1
            self.bytes += row.size
            if self.count == 1 or (self._oldest is not None and row.seq < self._oldest.seq):
                self._oldest = row
            if queue and queue[next(reversed(queue))].seq > row.seq:
                self._unsorted.add(name)
        queue[key] = row

    def remove(self, row: InboxRow) -> None:
        name = (row.sender, row.when)
        queue = self._queues.get(name)
        if queue is None or queue.pop(row.key, None) is None:
            return
        if row.re is not None and not self._further_replies.pop(row.key, None):
            del self.replies[row.re, row.sender]
        self.count -= 1
        self.bytes -= row.size
        if self._oldest is not None and row.seq == self._oldest.seq:
            self._oldest = None
        if not queue:
            del self._queues[name]

    def replies_to(self, sent: Collection[Key]) -> list[Key]:
        """Return the keys of all queued replies to these messages, in delivery order."""
        keys = [self.replies[key] for key in sent if key in self.replies]
        keys += [key for key, original in self._further_replies.items() if original in sent]
        return [row.key for row in self.in_order() if (row.re, row.sender) in sent] if len(keys) > 1 else keys

    def oldest(self) -> InboxRow | None:
        """Return the row that arrived first, as it was when it was queued. Reads at most one row for each sender."""
        if self._oldest is None and self.count:
            heads = (next(iter(queue.values())) for _, queue in self._sorted_queues())
            self._oldest = min(heads, key=lambda row: row.seq)
        return self._oldest

    def queues(self) -> Iterator[Iterator[InboxRow]]:
        """Yield the rows of each sender and `when` in order of arrival, except rows reserved for waiting calls."""
        return (_iter_rows(queue) for (_, when), queue in self._sorted_queues() if when != CALL)

    def in_order(self, sender: Gid | None = None, when: str | None = None) -> Iterator[InboxRow]:
        """Yield the rows in delivery order, optionally filtered by sender and `when`."""
        selected = [_iter_rows(q) for (s, w), q in self._sorted_queues() if sender in (None, s) and when in (None, w)]
        if len(selected) == 1:
            yield from selected[0]
            return
        heads = [(urgency(row), index, row) for index, queue in enumerate(selected) if (row := next(queue, None))]
        heapq.heapify(heads)
        while heads:
            _, index, row = heads[0]
            yield row
            if following := next(selected[index], None):
                heapq.heapreplace(heads, (urgency(following), index, following))
            else:
                heapq.heappop(heads)

    def __iter__(self) -> Iterator[InboxRow]:
        return (row for _, queue in self._sorted_queues() for row in queue.values())

    def _sorted_queues(self) -> list[tuple[tuple[Gid, str], _Queue]]:
        """Return all queues, first sorting those that are out of order."""
        for name in self._unsorted & self._queues.keys():
            self._queues[name] = OrderedDict(sorted(self._queues[name].items(), key=lambda item: item[1].seq))
        self._unsorted.clear()
        return [*self._queues.items()]


def _iter_rows(queue: _Queue) -> Iterator[InboxRow]:
    """Yield a queue's rows in order, skipping any that are removed during the iteration."""
    first = [*itertools.islice(queue, LOOKAHEAD)]
    yield from (row for key in first if (row := queue.get(key)))
    if len(first) == LOOKAHEAD:
        seen = set(first)
        yield from (row for key in [*queue] if key not in seen and (row := queue.get(key)))


def queue_owner(entity: Entity) -> InboxQueue:
    """Return the broker inbox of an entity."""
    return inbox_of(entity.gid, entity.takes, entity.groups, entity.left)


class Ledger:
    """Applies state changes to inbound messages, queues their receipts and enforces the inbox limits."""

    def __init__(
        self,
        operator: Gid,
        roster: Roster,
        receipts: ReceiptQueue,
        timers: Timers,
        limits: InboxLimits,
        on_unconfirmed: Callable[[InboxRow, Now], None],
    ) -> None:
        self._operator = operator
        self._on_unconfirmed = on_unconfirmed
        self.rows: dict[Key, InboxRow] = {}
        self.recent: Recent[InboxRow] = Recent()
        self._queues: dict[Gid, RecipientQueue] = {}
        self._full: set[Gid] = set()
        self._roster = roster
        self._receipts = receipts
        self._timers = timers
        self._limits = limits

    def queue(self, gid: Gid) -> RecipientQueue:
        if (queue := self._queues.get(gid)) is None:
            queue = self._queues[gid] = RecipientQueue()
        return queue

    def waiting(self) -> Iterator[InboxRow]:
        """Iterate over the queued messages of all entities."""
        return (row for queue in self._queues.values() for row in queue)

    def open_request(self, row: InboxRow) -> None:
        """Track a control request, which is open until `finish` but is in no recipient's queue."""
        self.rows[row.key] = row

    def discard_request(self, key: Key) -> None:
        """Forget a control request that was refused before it was stored."""
        self.rows.pop(key, None)

    def get(self, key: Key) -> InboxRow | None:
        """Return an open or recently finished row, which may be newer than the stored one."""
        return self.rows.get(key) or self.recent.get(key)

    def put(self, row: InboxRow) -> None:
        """Replace a row that is not queued. The caller must store it."""
        if row.state.is_open:
            self.rows[row.key] = row
        else:
            self.recent.put(row.key, row)

    def has_expired(self, row: InboxRow, now: Now) -> bool:
        """Return whether a message must no longer be delivered, by this host's clock."""
        return row.expires_at <= now.wall and not is_kept_until_read(row, self._operator)

    def is_full(self, gid: Gid) -> bool:
        """Return whether an inbox has reached its limit and has not yet drained below 80% of it."""
        return self.is_paused(gid) or self._is_at_cap(self.queue(gid))

    def is_paused(self, gid: Gid) -> bool:
        """Return whether `check_full` has paused an inbox, and so will resume it. A question fills one without that."""
        return gid in self._full

    # --- state transitions

    def enqueue(self, row: InboxRow, now: Now, not_before: Seconds = EARLIEST) -> None:
        """Queue or requeue a row in order of arrival, and set its expiry timer."""
        key = row.key
        self.rows[key] = row
        self.recent.drop(key)
        self.queue(row.gid).add(row)
        self._timers.set_if_earlier(("expiry", row.gid), max(at_wall(row.expires_at, now), not_before))

    def change(self, row: InboxRow, **changes: object) -> list[Action]:
        """Update a queued row without changing its position."""
        changed = msgspec.structs.replace(row, **changes)
        self.rows[row.key] = changed
        self.queue(row.gid).add(changed)
        return [RecordInbox(changed, row)]

    def change_and_notify(self, row: InboxRow, now: Now, **changes: object) -> list[Action]:
        """Update a queued row and send its sender a receipt with the new status."""
        needs_receipt = self._receipts.is_remote(row.from_host)
        changed = self.change(row, **changes, notified=row.notified and not needs_receipt)
        return [*changed, *self._receipts.enqueue(self.rows[row.key], now)]

    def requeue(self, row: InboxRow, now: Now, *, repeat: bool, **changes: object) -> list[Action]:
        waiting = msgspec.structs.replace(row, state=InboxState.WAITING, repeat=repeat, at=now.wall, **changes)
        self.enqueue(waiting, now)
        return [RecordInbox(waiting, row), *([] if waiting.notified else self._receipts.enqueue(waiting, now))]

    def requeue_after_disconnect(self, row: InboxRow, now: Now) -> list[Action]:
        """Requeue a row that may have crashed its client, unless that has happened too often."""
        if 0 < self._limits.deliveries <= row.disconnects + 1:
            return self.finish(row, now, InboxState.UNCONFIRMED, reason=DELIVERIES)
        return self.requeue(row, now, repeat=True, disconnects=row.disconnects + 1)

    def dequeue(self, row: InboxRow, now: Now, state: InboxState, stale: str = "", *, leads: bool = False) -> InboxRow:
        """Move a row from its queue to `injecting` or `offered`, with `stale` as its drift note.

        The caller must store the returned row.
        """
        key = row.key
        self.queue(row.gid).remove(row)
        taken = msgspec.structs.replace(row, state=state, stale=stale, at=now.wall, leads=leads)
        self.rows[key] = taken
        return taken

    def finish(
        self,
        row: InboxRow,
        now: Now,
        state: InboxState,
        *,
        reason: str = "",
        detail: str = "",
        via: str = "",
        send_receipt: bool = True,
        is_answered: bool = False,
    ) -> list[Action]:
        """Record a row's outcome and queue its receipt. Pass `send_receipt=False` if the caller reports it instead."""
        key = row.key
        self.queue(row.gid).remove(row)
        needs_receipt = send_receipt and self._receipts.is_remote(row.from_host)
        if row.answer and row.answer is Answer.ENDED and state is InboxState.INJECTED:  # its turn has ended already
            reason = row.reason if row.state is InboxState.INJECTING or row.reason in _NOBODY_WORKS else reason
            detail = row.detail
        elif row.answer and row.answer is Answer.ENDED and row.reason and state is InboxState.UNCONFIRMED:
            reason, detail = row.reason, row.detail
        done = msgspec.structs.replace(
            row, state=state, reason=reason, detail=detail, via=via, at=now.wall, notified=not needs_receipt
        )
        self.rows.pop(key, None)
        self.recent.put(key, done)
        if state is InboxState.UNCONFIRMED:
            if reason in _NOBODY_WORKS and row.wants_reply and not row.answer:
                self.recent.put(key, done := msgspec.structs.replace(done, answer=Answer.ENDED))
            self._on_unconfirmed(done, now)
        if not send_receipt:
            self._receipts.discard(row)
            return [RecordInbox(done, row)]
        return [RecordInbox(done, row), *self._receipts.enqueue(done, now, is_answered=is_answered)]

    def end_restored_task(self, row: InboxRow, now: Now) -> list[Action]:
        """Tell the sender of a task in a restored store to expect no answer: its turns since the backup are unknown."""
        why = {"reason": LEDGER_LOST, "detail": NO_REPLY_DETAILS[LEDGER_LOST]}
        notified = not self._receipts.is_remote(row.from_host)
        ended = msgspec.structs.replace(
            row, answer=Answer.ENDED, pending="", waits_for="", at=now.wall, notified=notified, **why
        )
        self.put(ended)
        return [RecordInbox(ended, row), *self._receipts.enqueue(ended, now)]

    def on_receipt_result(self, purpose: ForReceipt, result: str, now: Now) -> list[Action]:
        """Handle the publish result of a receipt, marking its rows as notified if the broker confirmed it."""
        confirmed, actions = self._receipts.on_publish_result(purpose, result, now)
        return [*(self._mark_notified(row) for row in confirmed), *actions]

    def _mark_notified(self, row: InboxRow) -> RecordInbox:
        """Mark a row as notified. The write can be deferred, because losing it in a crash only repeats the receipt."""
        key = row.key
        current = self.rows.get(key)
        if current is None:  # the row is already finished
            done = msgspec.structs.replace(row, notified=True)
            self.recent.put(key, done)
            return RecordInbox(done, row, may_wait=True)
        marked = msgspec.structs.replace(current, notified=True)
        self.rows[key] = marked
        if marked.state is InboxState.WAITING:
            self.queue(row.gid).add(marked)
        return RecordInbox(marked, current, may_wait=True)

    def withdraw_notice(self, key: Key, now: Now) -> list[Action]:
        """Take back one of this gateway's notices, unless it has left the queue."""
        row = self.rows.get(key)
        if row is None or row.state is not InboxState.WAITING:
            return []
        return [*self.finish(row, now, InboxState.RECALLED, send_receipt=False), *self.check_full(row.gid, now)]

    def finish_undelivered(
        self, row: InboxRow, now: Now, state: InboxState, reason: str = "", detail: str = ""
    ) -> list[Action]:
        """Finish a row as undelivered, or as `unconfirmed` if a client may have read it during an earlier offer.

        Questions are exempt: the asker has stopped waiting, so it does not matter whether they were read.
        """
        if row.repeat and row.kind != Kind.ASK:
            return self.finish(row, now, InboxState.UNCONFIRMED, reason="offered")
        return self.finish(row, now, state, reason=reason, detail=detail)

    def undo(self, row: InboxRow, before: InboxRow | None, now: Now) -> None:
        """Roll back to `before` after the store failed to write `row`."""
        key = row.key
        self.queue(row.gid).remove(row)
        self.rows.pop(key, None)
        self.recent.drop(key)
        self._receipts.discard(row)
        if before is None:
            return
        if before.state is InboxState.WAITING:
            self.enqueue(before, now, not_before=Seconds(now.mono + UNDO_RETRY_S))
        elif before.state.is_open:
            self.rows[key] = before
        else:
            self.recent.put(key, before)
        if not before.notified:
            self._receipts.add_pending(before)

    def drop_queue(self, gid: Gid) -> None:
        self._queues.pop(gid, None)
        self._timers.cancel(("expiry", gid))
        self._full.discard(gid)

    # --- inbox limits

    def check_full(self, gid: Gid, now: Now) -> list[Action]:
        """Pause an inbox at its limit and resume it below 80%, leaving the backlog subject to the broker's limits."""
        entity = self._roster.entities.get(gid)
        if entity is None:
            return []
        queue, limits = self.queue(gid), self._limits
        if gid not in self._full and self._is_at_cap(queue):
            self._full.add(gid)
            self._timers.set_if_unset((FULL_TIMER,), Seconds(now.mono + ANNOUNCE_S))
            self._announce_full(entity, True, now)
            return [PauseInbox(gid)]
        is_low = queue.count < limits.messages * RESUME_BELOW and queue.bytes < limits.bytes * RESUME_BELOW
        if gid in self._full and is_low:
            self._full.discard(gid)
            self._announce_full(entity, False, now)
            return [OpenInbox(queue_owner(entity))]
        if entity.full is not (gid in self._full):  # the flag restored from the store is out of date
            self._announce_full(entity, gid in self._full, now)
        return []

    def _is_at_cap(self, queue: RecipientQueue) -> bool:
        return queue.count >= self._limits.messages or queue.bytes >= self._limits.bytes

    def _announce_full(self, entity: Entity, full: bool, now: Now) -> None:
        """Announce whether an inbox is full. The flag is not stored here, because it can be derived from the rows."""
        self._roster.put(msgspec.structs.replace(entity, full=full))
        self._timers.set_if_unset(("announce", entity.gid), Seconds(now.mono + ANNOUNCE_S))
