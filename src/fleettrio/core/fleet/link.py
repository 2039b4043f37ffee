"""Track the state of the broker connection and the publishes that await a result.

Invariants:
1. Each publish gets exactly one result, at the latest when the session ends. A late result may follow `outcome-unknown`
   and still counts.
2. A publish that is unconfirmed after 4 s is reported to its sender as `outcome-unknown`. On the data lane, those 4 s
   restart whenever the lane makes progress. If the broker has sent nothing at all in that time, the link becomes
   *suspect*, and remote sends fail immediately until data arrives. Only the end of the session closes the link.
3. A sender waits at most 45 s, however slow the link is. No timeout withdraws a publish.
4. No publish is accepted while the link is down, and none outlives its session. `core.receipts.interrupted` sends
   messages again.
"""

import enum

import msgspec

from fleettrio.core.fleet.roster import HEARTBEAT_INTERVAL_S
from fleettrio.core.model.actions import Action, AppendJournal, AtCoordinator, ChunkId, Publish, RecordKey, Republish
from fleettrio.core.model.envelopes import exchange_for
from fleettrio.core.model.events import CloseCause, LinkActive, LinkBlocked
from fleettrio.core.model.kinds import FANOUT_KINDS, is_persistent, lane_of
from fleettrio.core.model.rows import InboxRow, Key, SentRow
from fleettrio.core.model.tiers import Lane
from fleettrio.core.model.timers import Timers
from fleettrio.ids import Gid, HostId, Now, Seconds
from fleettrio.wire.envelope import Envelope

CONFIRM_LIMIT_S = 4.0
SEND_LIMIT_S = 45.0
"""Less than the call timeouts of the socket client and of MCP clients."""
SETTLING_S = 2 * HEARTBEAT_INTERVAL_S
BROKER_REJECTED = "broker-rejected"
"""The result of a publish that the broker will never accept, such as one above its size limit."""
QUEUES_IN_USE = "another connection is still using this host's queues"


class LinkState(enum.StrEnum):
    """The state of a broker connection. `STANDALONE` means that no broker is configured."""

    STANDALONE = "standalone"
    DOWN = "down"
    UP = "up"
    SUSPECT = "suspect"
    BLOCKED = "blocked"


class ForSent(msgspec.Struct, frozen=True, gc=False):
    """Marks the publish of a local entity's message. A broadcast has one key per recipient."""

    keys: tuple[Key, ...]
    body: bytes = b""
    """For a resend, and for the sender's history in case the message fails before the publisher records it."""
    excluded: tuple[HostId, ...] = ()
    recipients: tuple[Gid, ...] = ()
    """These two are those of a broadcast's `Publish`."""
    was_written: bool = False
    """An earlier session has written the message without getting a confirm."""


class ForReceipt(msgspec.Struct, frozen=True, gc=False):
    """Marks a publish that sends `host` the receipts for these rows."""

    host: HostId
    rows: tuple[InboxRow, ...]


class ForAbandon(msgspec.Struct, frozen=True):
    """Marks a publish that tells a recipient's host that the sender no longer waits for an answer."""

    key: Key


class ForControl(msgspec.Struct, frozen=True):
    """Marks the publish of a control request, response or refusal. Nothing waits for its result."""


class ForCall(msgspec.Struct, frozen=True):
    """Marks a publish whose result a client call awaits. `journal_entry` is written once the broker confirms it."""

    call: int
    journal_entry: AppendJournal | None = None


class ForHeartbeat(msgspec.Struct, frozen=True):
    """Marks the publish of a heartbeat or an entity's presence entry."""


Purpose = ForSent | ForReceipt | ForAbandon | ForControl | ForCall | ForHeartbeat | ChunkId


class _PendingPublish(msgspec.Struct, gc=False):
    purpose: Purpose
    lane: Lane
    written_at: Seconds | None = None
    is_late: bool = False
    session_ended: bool = False
    """The session in which it was published has ended."""


class BrokerLink:
    """One broker connection: to the coordinator's broker if `is_coordinator`, otherwise to the fleet's."""

    def __init__(
        self, timers: Timers, *, standalone: bool, is_coordinator: bool = False, is_behind_link: bool = False
    ) -> None:
        self.state = LinkState.STANDALONE if standalone else LinkState.DOWN
        self.close_cause: CloseCause = ""
        """The cause of the last disconnection. Only meaningful while the link is down."""
        self.close_fix = ""
        self.detail = ""
        self.opened_at: Seconds | None = None
        self.has_slept = False
        """Whether the machine was suspended, or the daemon frozen, since a session last opened."""
        self._timers = timers
        self._is_coordinator = is_coordinator
        self._timer = ("coordinator-link",) if is_coordinator else ("link",)
        self._section, self._broker = ("[broker]", "the broker")
        if is_coordinator:
            self._section, self._broker = ("[coordinator]", "the coordinator's broker")
        self._is_behind_link = is_behind_link
        self._pending: dict[int, _PendingPublish] = {}
        self._next_id = 1
        self._silent_since = Seconds(0.0)
        self._last_activity = self._data_progress_at = Seconds(float("-inf"))

    @property
    def is_open(self) -> bool:
        """Whether a session exists. Control messages and receipts are sent even if it is suspect or blocked."""
        return self.state in (LinkState.UP, LinkState.SUSPECT, LinkState.BLOCKED)

    @property
    def is_standalone(self) -> bool:
        return self.state is LinkState.STANDALONE

    @property
    def pending_count(self) -> int:
        """The number of publishes that await a result."""
        return sum(1 for entry in self._pending.values() if not entry.session_ended)

    def is_settling(self, now: Now) -> bool:
        """Return whether the session is younger than two heartbeat intervals, so the roster is not yet reliable."""
        return self.opened_at is not None and now.mono < self.opened_at + SETTLING_S

    def is_congested(self, now: Now) -> bool:
        """Return whether the data lane is working through a backlog that is older than the confirm timeout."""
        if now.mono - self._data_progress_at > 2 * CONFIRM_LIMIT_S:  # progress is reported about once per timeout
            return False
        written = (entry.written_at for entry in self._pending.values() if entry.lane is Lane.DATA)
        return any(at is not None and at + CONFIRM_LIMIT_S < self._data_progress_at for at in written)

    def send_error(self) -> tuple[str, str] | None:
        """Return the reason code and error text with which a remote send must fail, or None if it can proceed."""
        match self.state:
            case LinkState.UP:
                return None
            case LinkState.STANDALONE:
                return "broker-unreachable", f"this host is standalone: its configuration has no {self._section}"
            case LinkState.BLOCKED:
                return "broker-blocked", f"{self._broker} is not accepting messages ({self.detail})"
            case LinkState.SUSPECT if self._is_behind_link:
                return "broker-unreachable", "the broker has not answered through the ssh link for 4 s"
            case LinkState.SUSPECT:
                return "broker-unreachable", f"{self._broker} is connected but has not answered for 4 s"
            case _:
                return "broker-unreachable", f"no connection to {self._broker} ({self.detail or 'not yet connected'})"

    def explain(self, detail: str, cause: CloseCause = "") -> None:
        """Set the explanation shown while there is no session."""
        self.detail, self.close_cause, self.close_fix = detail, cause, ""

    def locked(self) -> None:
        """Record that the session cannot open yet, because another connection holds this host's control queue."""
        self.explain(QUEUES_IN_USE, "host-id-in-use")

    def woke(self) -> None:
        self.has_slept = True

    def opened(self, now: Now) -> None:
        self.has_slept = False
        self.state, self.detail, self.opened_at = LinkState.UP, "", now.mono
        self._last_activity = now.mono
        self._pending = {publish_id: entry for publish_id, entry in self._pending.items() if not entry.session_ended}

    def ending(self, detail: str) -> None:
        """Record that the session takes no more publishes, so that none is retried at once. `closed` follows."""
        if self.is_open:
            self.state = LinkState.DOWN
            self.explain(detail)

    def closed(self, reason: str, cause: CloseCause, fix: str = "") -> list[tuple[int, Purpose, bool]]:
        """End the session and return `(id, purpose, was_written)` for each publish that has no result.

        An unwritten publish is never sent. A written one may have arrived, and its result may still be in flight.
        """
        self.state, self.detail, self.opened_at = LinkState.DOWN, reason, None
        self.close_cause, self.close_fix = cause, fix
        ended = [
            (publish_id, entry.purpose, entry.written_at is not None)
            for publish_id, entry in self._pending.items()
            if not entry.session_ended
        ]
        self._pending = {
            publish_id: entry for publish_id, entry in self._pending.items() if entry.written_at is not None
        }
        for entry in self._pending.values():
            entry.session_ended = True
        return ended

    def blocked(self, event: LinkBlocked, _: Now) -> list[Action]:
        if self.is_open:
            self.state, self.detail = LinkState.BLOCKED, event.reason
        return []

    def unblocked(self) -> None:
        if self.state is LinkState.BLOCKED:
            self.state, self.detail = LinkState.UP, ""

    def on_activity(self, event: LinkActive, _: Now) -> list[Action]:
        self.record_activity(event.at)
        if event.data_progress_at is not None and event.data_progress_at > self._data_progress_at:
            self._data_progress_at = event.data_progress_at
            self.record_activity(event.data_progress_at)
        return []

    def record_activity(self, at: Seconds) -> None:
        """Record that data arrived from the broker, which may clear the suspect state."""
        self._last_activity = max(self._last_activity, at)
        if self.state is LinkState.SUSPECT and at > self._silent_since:
            self.state, self.detail = LinkState.UP, ""

    def publish(
        self,
        purpose: Purpose,
        envelope: Envelope,
        body: bytes,
        *,
        sent: tuple[SentRow, ...] = (),
        key_record: RecordKey | None = None,
        excluded: tuple[HostId, ...] = (),
        recipients: tuple[Gid, ...] = (),
        is_resend: bool = False,
    ) -> Publish | AtCoordinator:
        """Register a publish of `envelope` and return the action that performs it."""
        kind = envelope.kind
        publish = Publish(
            id=self.register(purpose, lane_of(kind)),
            exchange=exchange_for(kind),
            mandatory=kind not in FANOUT_KINDS,
            persistent=is_persistent(kind),
            envelope=envelope,
            body=body,
            sent=sent,
            key_record=key_record,
            excluded=excluded,
            recipients=recipients,
            is_resend=is_resend,
        )
        return self.route(publish)

    def route[P: (Publish, Republish)](self, action: P) -> P | AtCoordinator:
        """Direct an action to this link's broker session."""
        return AtCoordinator(action) if self._is_coordinator else action

    def publish_sent(
        self, rows: tuple[SentRow, ...], envelope: Envelope, body: bytes, key_record: RecordKey | None = None
    ) -> Publish | AtCoordinator:
        """Return the action that publishes a message and applies the result to its outbox rows."""
        purpose = ForSent(tuple([row.key for row in rows]), body)
        return self.publish(purpose, envelope, body, sent=rows, key_record=key_record)

    def publish_for(
        self, purpose: ForSent, rows: tuple[SentRow, ...], envelope: Envelope, *, is_resend: bool = False
    ) -> Publish | AtCoordinator:
        """Like `publish_sent`, for a message that `purpose` describes."""
        return self.publish(
            purpose,
            envelope,
            purpose.body,
            sent=rows,
            excluded=purpose.excluded,
            recipients=purpose.recipients,
            is_resend=is_resend,
        )

    def register(self, purpose: Purpose, lane: Lane = Lane.DATA) -> int:
        """Allocate the id that correlates an upcoming publish with its result."""
        publish_id = self._next_id
        self._next_id += 1
        self._pending[publish_id] = _PendingPublish(purpose, lane)
        return publish_id

    def mark_written(self, ids: tuple[int, ...], now: Now) -> list[Purpose | None]:
        """Mark publishes as handed to their lane, start the confirm timer and return the purpose of each."""
        purposes = []
        for publish_id in ids:
            if entry := self._pending.get(publish_id):
                entry.written_at = now.mono
            purposes.append(entry.purpose if entry else None)
        self._timers.set_if_unset(self._timer, Seconds(now.mono + CONFIRM_LIMIT_S))
        return purposes

    def purpose(self, publish_id: int) -> Purpose | None:
        """Return the purpose of a pending publish."""
        entry = self._pending.get(publish_id)
        return entry.purpose if entry else None

    def is_with_lane(self, publish_id: int) -> bool:
        """Return whether a pending publish has been stored and handed to its lane."""
        entry = self._pending.get(publish_id)
        return entry is not None and entry.written_at is not None

    def unconfirmed_keys(self) -> set[Key]:
        """Return the messages that are still on their way to the broker in this session."""
        purposes = (entry.purpose for entry in self._pending.values() if not entry.session_ended)
        return {key for purpose in purposes if isinstance(purpose, ForSent) for key in purpose.keys}

    def complete(self, publish_id: int) -> Purpose | None:
        """Remove a publish that has a result or could not be written, and return its purpose."""
        entry = self._pending.pop(publish_id, None)
        return entry.purpose if entry else None

    def timed_out(self, now: Now) -> list[tuple[Purpose, bool]]:
        """Return `(purpose, is_stalled)` for the publishes that have just timed out, and re-arm the timer for the rest.

        They stay registered, so that a late result is still applied.
        """
        late, next_at = [], None
        for entry in self._pending.values():
            if entry.written_at is None or entry.is_late or entry.session_ended:
                continue
            since = max(entry.written_at, self._data_progress_at) if entry.lane is Lane.DATA else entry.written_at
            due = Seconds(min(since + CONFIRM_LIMIT_S, entry.written_at + SEND_LIMIT_S))
            if due > now.mono:
                next_at = due if next_at is None else min(next_at, due)
                continue
            entry.is_late = True
            is_stalled = since + CONFIRM_LIMIT_S <= now.mono
            late.append((entry.purpose, is_stalled))
            if is_stalled and self._last_activity <= since and self.state is LinkState.UP:
                self.state, self._silent_since = LinkState.SUSPECT, since
        if next_at is not None:
            self._timers.set(self._timer, next_at)
        return late
