"""Send the chunks of attached files: unasked for small messages, and otherwise as their recipient's host requests.

Invariants:
1. A host is served only the files of an open message that was sent to it.
2. A host is pushed at most `PUSH_BYTES` that it has not reported as complete. Small files therefore arrive although the
   two hosts are never online together, and cannot fill the recipient's queue.
3. Only a few chunks are in memory, between being read and being confirmed.
4. A chunk is sent again unasked only if the link failed. The recipient repairs any other loss.
5. A request for a chunk that has just been sent is ignored: the two have crossed, or the request waited in a queue.
6. A transfer ends when its message expires, even if the message stays open because it has yet to be read.
"""

from collections import Counter
from collections.abc import Callable, Container, Iterable

import msgspec

from fleettrio.core.fleet.link import BROKER_REJECTED, ForControl
from fleettrio.core.fleet.links import Links
from fleettrio.core.model.actions import Action, ChunkId, ReadChunk
from fleettrio.core.model.calls import AWAITING_CONFIRM
from fleettrio.core.model.envelopes import GatewayIdentity, control, gateway_of
from fleettrio.core.model.events import ChunkRead
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.rows import Key, SentRow, SentState
from fleettrio.core.model.timers import Timers, at_wall
from fleettrio.core.state.outbox import Outbox
from fleettrio.errors import MalformedEnvelope
from fleettrio.ids import Gid, HostId, MsgId, Now, Seconds, TraceId
from fleettrio.wire.files import (
    FILE_MISSING,
    PUSH_BYTES,
    WINDOW_CHUNKS,
    Chunk,
    Content,
    NoFiles,
    Want,
    contents_of,
    total_size,
)
from fleettrio.wire.kinds import Kind
from fleettrio.wire.signing import VerifiedEnvelope

HOST_IN_FLIGHT, MAX_IN_FLIGHT = 16, 32
REPEAT_S = 20.0
"""Less than the time after which a recipient asks again."""
REST_S = 1.0
_MIN_PUSH_BYTES = PUSH_BYTES // 1024
"""What a smaller message counts as, which bounds the number of pushed messages."""
_LINK_FAILURES = ("outcome-unknown", "broker-unreachable", "broker-blocked")

_Piece = tuple[Content, int]


class _Transfer(msgspec.Struct):
    host: HostId
    contents: list[Content]
    size: int
    pending: dict[_Piece, None] = {}
    unconfirmed: int = 0
    sent: int = 0
    """An estimate in bytes, for display."""
    is_pushing: bool = False
    """Every chunk has been queued unasked, and none has been dropped."""


class FileSender:
    """Decides which chunks to read and publish, and follows them until they are confirmed."""

    def __init__(
        self,
        me: GatewayIdentity,
        links: Links,
        outbox: Outbox,
        timers: Timers,
        is_withdrawal: Callable[[SentRow], bool],
    ) -> None:
        self._me = me
        self._links = links
        self._outbox = outbox
        self._timers = timers
        self._is_withdrawal = is_withdrawal
        self._reset()
        self.handlers: Handlers = {ChunkRead: self._on_read}
        self.timer_handlers: TimerHandlers = {"chunks": self._on_rested, "transfer": self._on_expired}

    def _reset(self) -> None:
        self._transfers: dict[Key, _Transfer] = {}
        self.active: dict[Key, _Transfer] = {}
        """The transfers that have work left, in the order in which they are served."""
        self._in_flight: dict[ChunkId, Key] = {}
        self._sent_at: dict[tuple[HostId, Content], dict[int, Seconds]] = {}
        self._unpushed: dict[HostId, dict[Key, None]] = {}
        self._pushed: dict[HostId, dict[Key, int]] = {}
        self._resting: set[HostId] = set()

    def start(self, now: Now) -> None:
        """Resume the transfers of all open messages, at start-up and after a store failure."""
        self._reset()
        for row in sorted((row for row in self._outbox.rows.values() if row.files), key=lambda row: row.msg_id):
            self.on_recorded(row.key, now)

    def sent_bytes(self, row: SentRow) -> int:
        """Return roughly how much of an open message's files has left this host. Only the total is exact."""
        size = total_size(row.files)
        if row.files_sent or (row.to_host == self._me.host and not row.is_unassigned):
            return size
        transfer = self._transfers.get(row.key)
        return max(0, min(transfer.sent, size - 1)) if transfer else 0

    def is_pushing(self, msg_ids: Container[str]) -> bool:
        """Return whether the files of any of these messages are about to leave this host without a request."""
        return any(
            key[0] in msg_ids and one.is_pushing and self._can_send(one.host) for key, one in self.active.items()
        )

    # --- messages

    def on_recorded(self, key: Key, now: Now) -> None:
        """Start a transfer once its message has left this host, and end it with the message."""
        row = self._outbox.rows.get(key)
        if row is None or self._is_cancelled(row) or row.state is SentState.QUEUED or row.expires_at <= now.wall:
            self._end(key)
        elif row.to_host != self._me.host and row.state not in AWAITING_CONFIRM:
            self._transfer(row, now)

    def _on_expired(self, name: tuple[str, ...], now: Now) -> list[Action]:
        self.on_recorded((MsgId(name[0]), Gid(name[1])), now)
        return []

    def _is_cancelled(self, row: SentRow) -> bool:
        """A pool's own recall does not count: the member may keep the task, and then needs its files."""
        return row.recalling and not self._is_withdrawal(row)

    def _transfer(self, row: SentRow, now: Now) -> _Transfer:
        key, host = row.key, row.to_host
        self._timers.set(("transfer", *key), at_wall(row.expires_at, now))
        if transfer := self._transfers.get(key):
            return transfer
        transfer = self._transfers[key] = _Transfer(host, contents_of(row.files), total_size(row.files))
        if transfer.size <= PUSH_BYTES and not row.files_sent:
            self._unpushed.setdefault(host, {})[key] = None
            self._push(host)
        elif transfer.size <= PUSH_BYTES and row.state is not SentState.HELD:
            self._pushed.setdefault(host, {})[key] = max(transfer.size, _MIN_PUSH_BYTES)
        return transfer

    def _push(self, host: HostId) -> None:
        """Queue all chunks of the small messages that fit within the limit."""
        unpushed, pushed = self._unpushed.get(host, {}), self._pushed.setdefault(host, {})
        room = PUSH_BYTES - sum(pushed.values())
        for key in list(unpushed) if room else ():
            transfer = self._transfers[key]
            if (size := max(transfer.size, _MIN_PUSH_BYTES)) > room:
                break
            del unpushed[key]
            pushed[key], room, transfer.is_pushing = size, room - size, True
            self._queue(
                key, ((content, index) for content in transfer.contents for index in range(content.chunk_count))
            )

    def _queue(self, key: Key, pieces: Iterable[_Piece]) -> None:
        transfer = self.active[key] = self._transfers[key]
        transfer.pending.update(dict.fromkeys(pieces))

    def _stop(self, key: Key, transfer: _Transfer) -> None:
        """Send nothing more unless it is requested, and let other messages be pushed instead."""
        self._drop(key, transfer)
        self._unpushed.get(transfer.host, {}).pop(key, None)
        self._pushed.get(transfer.host, {}).pop(key, None)
        self._push(transfer.host)

    def _drop(self, key: Key, transfer: _Transfer) -> None:
        transfer.pending.clear()
        transfer.is_pushing = False
        self.active.pop(key, None)

    def _end(self, key: Key) -> None:
        if transfer := self._transfers.pop(key, None):
            self._timers.cancel(("transfer", *key))
            self._stop(key, transfer)
            for content in transfer.contents:  # the recipient may discard them
                self._sent_at.pop((transfer.host, content), None)

    def on_want(self, message: VerifiedEnvelope, now: Now) -> list[Action]:
        """Queue the requested chunks, or note that the recipient's host has them all."""
        want, host = Want.from_bytes(message.body), message.envelope.host
        if sum(wanted.count for wanted in want.ranges) > WINDOW_CHUNKS:
            raise MalformedEnvelope(f"body: more than {WINDOW_CHUNKS} chunks are requested")
        key = want.msg_id, want.gid
        if want.ranges and (reopened := self._outbox.arrived_late(key, host, now)):
            return [*reopened, *self.on_want(message, now)]
        row = self._outbox.rows.get(key)
        if row is None or row.to_host != host or not row.files:
            return self._no_files(key, host, message.envelope.trace_id, FILE_MISSING, now) if want.ranges else []
        if self._is_cancelled(row):
            return []
        transfer = self._transfer(row, now)
        if not want.ranges:
            self._stop(key, transfer)
            return self._outbox.mark_files_sent(row, now)
        contents = transfer.contents
        if any(r.file >= len(contents) or r.first + r.count > contents[r.file].chunk_count for r in want.ranges):
            raise MalformedEnvelope("body: a requested chunk does not exist")
        transfer.sent = max(transfer.sent, want.received)
        self._queue(
            key, ((contents[r.file], index) for r in want.ranges for index in range(r.first, r.first + r.count))
        )
        return []

    def _no_files(self, key: Key, host: HostId, trace_id: TraceId, reason: str, now: Now) -> list[Action]:
        if not self._links.link_for(host, Kind.NO_FILES).is_open:
            return []
        body = NoFiles(msg_id=key[0], gid=key[1], reason=reason).to_bytes()
        return [
            self._links.publish(ForControl(), control(self._me, Kind.NO_FILES, host, trace_id=trace_id, now=now), body)
        ]

    # --- chunks

    def flush(self, now: Now) -> list[Action]:
        """Read as many pending chunks as may be in flight. The transfers take turns."""
        actions: list[Action] = []
        busy = Counter(chunk.host for chunk in self._in_flight)
        for key, transfer in list(self.active.items()):
            room = min(HOST_IN_FLIGHT - busy[transfer.host], MAX_IN_FLIGHT - len(self._in_flight))
            if room > 0 and self._can_send(transfer.host) and transfer.host not in self._resting:
                reads = self._take(key, transfer, room, now)
                busy[transfer.host] += len(reads)
                actions += reads
                self.active[key] = self.active.pop(key)
            if not transfer.pending and not transfer.unconfirmed:
                row = self._outbox.rows.get(key)
                actions += self._outbox.mark_files_sent(row, now) if row and transfer.is_pushing else []
                self._drop(key, transfer)
        return actions

    def _take(self, key: Key, transfer: _Transfer, room: int, now: Now) -> list[ReadChunk]:
        reads: list[ReadChunk] = []
        while transfer.pending and len(reads) < room:
            content, index = piece = next(iter(transfer.pending))
            chunk = ChunkId(transfer.host, content, index)
            if chunk in self._in_flight:  # its result decides whether it must be sent again
                break
            del transfer.pending[piece]
            sent_at = self._sent_at.get((transfer.host, content), {}).get(index)
            if sent_at is None or now.mono >= sent_at + REPEAT_S:
                self._in_flight[chunk] = key
                transfer.unconfirmed += 1
                reads.append(ReadChunk(chunk))
        return reads

    def _can_send(self, host: HostId) -> bool:
        return self._links.link_for(host, Kind.CHUNK).send_error() is None

    def _on_read(self, event: ChunkRead, now: Now) -> list[Action]:
        chunk = event.id
        key = self._in_flight.get(chunk)
        row = self._outbox.rows.get(key) if key and key in self._transfers else None
        if row is None or event.error or row.expires_at <= now.wall:
            return self.on_result(chunk, event.error, now)
        if not self._can_send(chunk.host):
            return self.on_result(chunk, "broker-unreachable", now)
        envelope = control(self._me, Kind.CHUNK, chunk.host, trace_id=row.trace_id, now=now)
        to, expires_at = gateway_of(self._me.fleet_id, chunk.host), min(envelope.expires_at, row.expires_at)
        envelope = msgspec.structs.replace(envelope, to=to, expires_at=expires_at)
        body = Chunk(chunk.content, chunk.index, event.data).to_bytes()
        return [self._links.link_for(chunk.host, Kind.CHUNK).publish(chunk, envelope, body)]

    def on_result(self, chunk: ChunkId, result: str, now: Now) -> list[Action]:
        """Apply the result of reading and publishing a chunk."""
        key = self._in_flight.pop(chunk, None)
        if key is None or (transfer := self._transfers.get(key)) is None:
            return []
        transfer.unconfirmed = max(0, transfer.unconfirmed - 1)  # a retry's transfer did not start this one
        if result == "confirmed":
            self._sent_at.setdefault((chunk.host, chunk.content), {})[chunk.index] = now.mono
            transfer.sent += chunk.content.chunk_size(chunk.index)
            return []
        if result in _LINK_FAILURES:
            self._queue(key, [(chunk.content, chunk.index)])
            self._resting.add(chunk.host)
            self._timers.set(("chunks", chunk.host), Seconds(now.mono + REST_S))
            return []
        was_active, row = key in self.active, self._outbox.rows.get(key)
        self._drop(key, transfer)
        if was_active and row and result in (FILE_MISSING, BROKER_REJECTED):
            return self._no_files(key, chunk.host, row.trace_id, result, now)
        return []

    def _on_rested(self, name: tuple[str, ...], _: Now) -> list[Action]:
        self._resting.discard(HostId(name[0]))
        return []
