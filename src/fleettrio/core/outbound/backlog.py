"""Keep replies and `send --queue` messages on this host until the broker has confirmed them.

    queued ──the link is up──► accepted ──confirm──► like any other message
      ▲ │                         │ └──no result──► outcome-unknown ──next session──► accepted
      │ └──► expired, recalled    │
      └──────the attempt failed───┘

Invariants:
1. No copy of a `queued` message exists outside this host, so it can expire or be cancelled here.
2. A resend has the same header and body, which the recipient's host deduplicates.
3. The messages for one recipient are published in the order of acceptance. Their ids follow the clock instead.
4. A message that is published at once is only watched. Its body is stored if the attempt does not succeed, in the
   transaction that gives its sender the result.
5. A reply to a full inbox is followed by a copy for the gateway of that host (`core.inbound.reply_copies`).
"""

import heapq
import itertools
from collections.abc import Iterable, Mapping

import msgspec

from fleettrio._accel import leaf_of
from fleettrio.core.fleet.link import BROKER_REJECTED, ForControl, LinkState
from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Action, DropBody, KeepBody, RecordSent
from fleettrio.core.model.calls import AWAITING_CONFIRM
from fleettrio.core.model.envelopes import GatewayIdentity, gateway_of, renewed
from fleettrio.core.model.handlers import TimerHandlers
from fleettrio.core.model.rows import Key, Owed, SentRow, SentState, Source
from fleettrio.core.model.timers import Timers
from fleettrio.core.state.outbox import Outbox
from fleettrio.ids import Gid, HostId, Leaf, MsgId, Now, Seconds
from fleettrio.wire.envelope import Kind, decode_envelope, encode_envelope

MAX_MESSAGES, MAX_BYTES = 10_000, 256 * 1024 * 1024
"""The limits past which `send --queue` is refused. A reply never is."""
WINDOW = 256
"""The maximum number of stored messages that await a confirm."""
RETRY_S = 10.0
_UNSENT = AWAITING_CONFIRM | {SentState.QUEUED, SentState.OUTCOME_UNKNOWN}
_LINK_DOWN = ("broker-unreachable", "broker-blocked")
_NOT_FOR_WAITING = ("confirmed", "unroutable", "nacked", BROKER_REJECTED, "store")
"""The results that a watched message's sender is given as they are."""


class Backlog:
    """Stores the messages that must outlast a lost link, and publishes them when it is up."""

    def __init__(self, me: GatewayIdentity, roster: Roster, links: Links, outbox: Outbox, timers: Timers) -> None:
        self._me = me
        self._roster = roster
        self._links = links
        self._outbox = outbox
        self._timers = timers
        self._watched: dict[Key, bytes] = {}
        self._stored: dict[Key, tuple[SentRow, bytes]] = {}
        self._rolled_back: list[Key] = []
        """The automatic replies that are in `_stored` although the store failed to record them."""
        self._bytes = 0
        self._counter = itertools.count(1)
        self._positions: dict[Key, int] = {}
        """The order of acceptance. A message that returns after it was sent has no entry, and goes first."""
        self.due: dict[Gid, list[tuple[int, MsgId]]] = {}
        """For each recipient, a heap of the messages that wait for the broker."""
        self._in_flight: set[Key] = set()
        self._resting: set[Gid] = set()
        """The recipients for which the broker has just refused a message."""
        self.timer_handlers: TimerHandlers = {"backlog": self._on_rested}

    def start(self, rows: Iterable[SentRow], bodies: Mapping[Key, bytes]) -> None:
        """Restore the messages that the previous process left unconfirmed, in the order of `bodies`."""
        for row in rows:
            if row.owes is Owed.MESSAGE and row.key in bodies:
                self._keep(row, bodies[row.key])
        self._positions = {key: next(self._counter) for key in bodies if key in self._stored}

    def has_room(self, count: int, size: int) -> bool:
        """Return whether `count` more messages of `size` bytes each are within the limits."""
        return len(self._stored) + count <= MAX_MESSAGES and self._bytes + count * size <= MAX_BYTES

    def covers(self, row: SentRow) -> bool:
        """Return whether the message goes through a broker that this host may reach again."""
        has_broker = self._roster.needs_broker(row.to_host) and not self._links.broker.is_standalone
        return has_broker and not self._links.barrier(row.to_host, row.kind)

    def must_wait(self, row: SentRow) -> bool:
        """Return whether a new message has to wait for its link, or behind earlier messages."""
        return row.gid in self.due or self._links.link_for(row.to_host, row.kind).send_error() is not None

    def has(self, key: Key) -> bool:
        """Return whether this host is still sending a message."""
        return key in self._stored

    def looks_after(self, key: Key) -> bool:
        """Return whether a message is stored here, or would be if its attempt did not succeed."""
        return key in self._stored or key in self._watched

    def meets_full_inbox(self, row: SentRow) -> bool:
        """Return whether a message is a reply that needs a copy to pass its recipient's full inbox."""
        recipient = self._roster.remote_entities.get(row.gid)
        if recipient is None or not recipient.full or row.kind != Kind.REPLY:
            return False
        return not self._links.barrier(row.to_host, row.kind)

    def watch(self, key: Key, body: bytes) -> None:
        """Take over a message that is being published, should the attempt fail for lack of a link."""
        self._watched[key] = body
        self._positions[key] = next(self._counter)

    def add(self, row: SentRow, body: bytes, now: Now) -> tuple[SentRow, list[Action]]:
        """Store a new message, and publish it unless it must wait."""
        self._positions[row.key] = next(self._counter)
        waits = self.must_wait(row)
        row = msgspec.structs.replace(row, owes=Owed.MESSAGE, state=SentState.QUEUED if waits else row.state)
        if waits:
            self._outbox.accept(row, now)
            self._make_due(row)
        row, publishes = (row, []) if waits else self._publish(row, body, now)
        self._keep(row, body)
        return row, [RecordSent(row), KeepBody(*row.key, body), *publishes]

    def add_again(self, reopened: SentRow, before: SentRow, body: bytes, now: Now) -> list[Action]:
        """Store a message that has been sent before, and publish it in its turn."""
        state = SentState.OUTCOME_UNKNOWN if reopened.has_other_copy else SentState.QUEUED
        row = msgspec.structs.replace(reopened, owes=Owed.MESSAGE, state=state)
        self._outbox.accept(row, now)
        self._keep(row, body)
        self._make_due(row)
        spooled = [] if self._roster.needs_broker(row.to_host) else self._resend(row.key, now)
        return [RecordSent(row, before), KeepBody(*row.key, body), *spooled]

    # --- publishing

    def session_opened(self) -> None:
        """Schedule every stored message, because no result of an earlier session can arrive any more."""
        self.due, self._in_flight, self._resting = {}, set(), set()
        for row, _ in self._stored.values():
            self._make_due(row)

    def flush(self, now: Now) -> list[Action]:
        """Publish the messages that are due, as far as the link and the window allow."""
        if self._links.broker.state is not LinkState.UP:
            return []
        actions: list[Action] = []
        for gid, ids in list(self.due.items()):
            while ids and gid not in self._resting and len(self._in_flight) < WINDOW:
                actions += self._resend((heapq.heappop(ids)[1], gid), now)
            if not ids:
                del self.due[gid]
        return actions

    def respool(self, host: HostId, now: Now) -> list[Action]:
        """Resend the messages for a bridged host."""
        keys = [key for key, (row, _) in self._stored.items() if row.to_host == host]
        return [action for key in keys for action in self._resend(key, now)]

    def _resend(self, key: Key, now: Now) -> list[Action]:
        if key not in self._stored or key in self._in_flight:
            return []
        stored, body = self._stored[key]
        row = self._outbox.get(key) or stored
        if row.state is SentState.QUEUED and row.expires_at <= now.wall:
            return self._outbox.end_queued(row, SentState.EXPIRED, now)
        barrier = self._links.barrier(row.to_host, row.kind)
        if row.state is SentState.QUEUED and barrier:
            return self._outbox.end_queued(row, SentState.FAILED, now, *barrier)
        is_unsent = row.state in _UNSENT or (row.state is SentState.FAILED and row.said_by is Source.OWN)
        is_wanted = now.wall < row.expires_at and not row.recalling
        if not (is_unsent and is_wanted) or barrier:
            return self._release(row, now)
        if not self._links.link_for(row.to_host, row.kind).is_open:
            return []
        if row.state is SentState.QUEUED:
            row = self._with_current_header(row, body)
        return self._publish(self._outbox.reopen(row, now), body, now)[1]

    def _with_current_header(self, row: SentRow, body: bytes) -> SentRow:
        """Renew the header of a message of which no copy exists."""
        header = encode_envelope(renewed(self._me, decode_envelope(row.header)))
        return msgspec.structs.replace(row, header=header, leaf=Leaf(leaf_of(header, body)))

    def _publish(self, row: SentRow, body: bytes, now: Now) -> tuple[SentRow, list[Action]]:
        link, envelope = self._links.link_for(row.to_host, row.kind), decode_envelope(row.header)
        if needs_copy := self.meets_full_inbox(row):
            row = msgspec.structs.replace(row, has_other_copy=True)
        self._outbox.accept(row, now)
        self._in_flight.add(row.key)
        publishes: list[Action] = [link.publish_sent((row,), envelope, body)]
        if needs_copy:
            copy = msgspec.structs.replace(envelope, to=gateway_of(self._me.fleet_id, row.to_host))
            publishes.append(link.publish(ForControl(), copy, body))
        return row, publishes

    def _make_due(self, row: SentRow) -> None:
        if self._roster.needs_broker(row.to_host):
            heapq.heappush(self.due.setdefault(row.gid, []), (self._positions.get(row.key, 0), row.msg_id))

    def _on_rested(self, name: tuple[str, ...], _: Now) -> list[Action]:
        self._resting.discard(Gid(name[0]))
        return []

    # --- results

    def on_result(self, keys: Iterable[Key], result: str, now: Now) -> list[Action]:
        """Prepare for the result of a publish, before the outbox applies it."""
        if not (self._watched or self._stored or self._in_flight):  # the common case
            return []
        actions = []
        for key in keys:
            actions += self._on_result(key, result, now)
            if key not in self._stored:
                self._positions.pop(key, None)
        return actions

    def _on_result(self, key: Key, result: str, now: Now) -> list[Action]:
        actions: list[Action] = []
        body, row = self._watched.pop(key, None), self._outbox.rows.get(key)
        self._in_flight.discard(key)
        if row is None or row.state not in _UNSENT or result == "confirmed":
            return []
        if body is not None and result not in _NOT_FOR_WAITING:
            self._keep(msgspec.structs.replace(row, owes=Owed.MESSAGE), body)
            actions = [KeepBody(*key, body), *self._outbox.set_owed(row, Owed.MESSAGE, now)]
        if key not in self._stored or result == "outcome-unknown":  # a late confirm may still arrive
            return actions
        is_gone = self._roster.is_removed(row.gid) or self._roster.is_unlisted(row.gid, row.to_host, row.ts)
        if result == BROKER_REJECTED or (result == "unroutable" and is_gone):
            return self._release(row, now)
        self._make_due(row)
        if result not in _LINK_DOWN:
            self._resting.add(row.gid)
            self._timers.set(("backlog", row.gid), Seconds(now.mono + RETRY_S))
        return actions

    def on_state_changed(self, row: SentRow, now: Now) -> list[Action]:
        """Stop keeping a message that the broker has confirmed, or that has an outcome.

        This needs no commit of its own. If a crash loses it with the confirm, the message is resent (invariant 2).
        But messages that are due could then overtake those that wait for an earlier commit.
        """
        if row.key not in self._stored or row.state in _UNSENT:
            return []
        return self._release(row, now, may_wait=not self.due)

    def _keep(self, row: SentRow, body: bytes) -> None:
        _, replaced = self._stored.pop(row.key, (None, b""))
        self._stored[row.key] = row, body
        self._bytes += len(body) - len(replaced)

    def _forget(self, key: Key) -> bytes:
        self._positions.pop(key, None)
        _, body = self._stored.pop(key, (None, b""))
        self._bytes -= len(body)
        return body

    def _release(self, row: SentRow, now: Now, *, may_wait: bool = False) -> list[Action]:
        dropped = DropBody(*row.key, self._forget(row.key), may_wait)
        return [dropped, *self._outbox.set_owed(row, Owed.NOTHING, now, may_wait=may_wait)]

    # --- store failures

    def undo_keep(self, action: KeepBody, _: Now) -> None:
        """Forget a message that could not be stored, unless it is an automatic reply, whose sender cannot be told."""
        stored = self._stored.get((action.msg_id, action.gid))
        if stored and not decode_envelope(stored[0].header).auto:
            self._forget(stored[0].key)
        elif stored:
            self._rolled_back.append(stored[0].key)

    def on_store_recovered(self, now: Now) -> list[Action]:
        """Store the automatic replies that were kept only in memory, so that they also outlast a restart."""
        actions: list[Action] = []
        keys, self._rolled_back = self._rolled_back, []
        for stored, body in (self._stored[key] for key in keys if key in self._stored):
            row = msgspec.structs.replace(self._outbox.latest(stored), owes=Owed.MESSAGE)
            self._outbox.accept(row, now)
            actions += [RecordSent(row), KeepBody(*row.key, body)]
        return actions

    def undo_drop(self, action: DropBody, _: Now) -> None:
        """Keep a message whose outcome could not be stored."""
        if row := self._outbox.get((action.msg_id, action.gid)):
            self._keep(row, action.body)
