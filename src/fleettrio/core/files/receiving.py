"""Fetch the files of received messages, and hold each message until its files are complete.

    reserving ──there is room──► waiting ──all files match their hashes──► complete
        └──► failed (files-quota)   └──► failed (file-corrupt, file-missing, files-unroutable)

Invariants:
1. At most `WINDOW_CHUNKS` are requested from one host. More are requested when half of them have arrived.
2. One timer per host repairs every kind of loss: when none of the earliest requested chunks has arrived for a while,
   all missing ones count as not requested. Later files do not postpone it. It is short only while no chunk may be on
   its way, so that a slow link does not cause repeats.
3. The chunks of a small message count as requested, because its sender pushes them.
4. Nothing is stored but the chunks. After a restart, each open message reserves its files again.
5. A local message reserves its files too, which finds those that were lost while it was scheduled or queued.
6. An automatic reply is delivered without a file that fails. Nobody would resend it, and its body says what is missing.
"""

from collections import Counter
from collections.abc import Container, Iterator

import msgspec

from fleettrio.core.fleet.link import BROKER_REJECTED, ForControl
from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.gate import Hold
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.model.actions import Ack, Action, DiscardFiles, Fail, ReserveFiles, StoreChunk
from fleettrio.core.model.envelopes import GatewayIdentity, control
from fleettrio.core.model.events import FilesReserved, FilesStored
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.rows import InboxRow, InboxState, Key
from fleettrio.core.model.timers import Timers
from fleettrio.errors import FAILED
from fleettrio.ids import HostId, Now, Seconds, Tag, TraceId, short_id
from fleettrio.wire.files import (
    FILE_CORRUPT,
    FILE_MISSING,
    FILES_QUOTA,
    FILES_UNROUTABLE,
    PUSH_BYTES,
    WINDOW_CHUNKS,
    Chunk,
    ChunkRange,
    Content,
    NoFiles,
    Want,
    contents_of,
    total_size,
)
from fleettrio.wire.kinds import Kind
from fleettrio.wire.signing import VerifiedEnvelope

WAITING_FOR_FILES = "waiting for its files"
GRACE_S, STALL_S, MAX_STALL_S = 2.0, 30.0, 3_600.0
ABSENT_S = 86_400.0
"""How long to wait for a host that cannot answer now. Its return shortens the wait."""
_MAX_ABANDONED, _ABANDONED_S = 1_024, 3_600.0


class _Source(msgspec.Struct):
    """The incomplete messages from one host. Sets of chunks are bit masks."""

    listed: Counter[Content] = msgspec.field(default_factory=Counter)
    """How many messages that are reserving or waiting list each file."""
    waiting: dict[Key, list[Content]] = {}
    missing: dict[Content, int] = {}
    requested: dict[Content, int] = {}
    awaited: dict[Content, int] = {}
    """The earliest of the requested chunks. Only their arrival counts as progress."""
    patience_s: float = STALL_S
    error: str = ""
    """Why the latest chunks could not be written."""


class FileReceiver:
    """Requests missing chunks, and decides when a message's files are complete."""

    def __init__(self, me: GatewayIdentity, roster: Roster, links: Links, inbox: Inbox, timers: Timers) -> None:
        self._me = me
        self._roster = roster
        self._links = links
        self._inbox = inbox
        self._ledger = inbox.ledger
        self._timers = timers
        self._sources: dict[HostId, _Source] = {}
        self._incomplete: dict[Key, InboxRow] = {}
        self._complete: set[Key] = set()
        self._abandoned: dict[tuple[HostId, TraceId, Content], None] = {}
        """The latest files whose messages ended without them. Chunks that were on their way must not recreate them."""
        self.handlers: Handlers = {FilesReserved: self._on_reserved, FilesStored: self._on_stored}
        self.timer_handlers: TimerHandlers = {
            "files": lambda name, now: self._on_stalled(HostId(name[0]), now),
            "abandoned-files": self._clear_abandoned,
        }

    def start(self, now: Now) -> list[Action]:
        """Reserve the files of all open messages, at start-up and after a store failure."""
        self._sources, self._incomplete, self._complete = {}, {}, set()
        rows = sorted((row for row in self._ledger.rows.values() if row.files), key=lambda row: row.seq)
        return [action for row in rows for action in self.on_recorded(row, now)]

    def check(self, row: InboxRow, _: Now) -> Hold | None:
        """Hold a message whose files are incomplete. This is a delivery policy."""
        return Hold(reason) if row.files and (reason := self.hold_reason(row)) else None

    def hold_reason(self, row: InboxRow) -> str:
        """Return why an open message's files are incomplete, or an empty string if it has them all."""
        if not row.files or self.has_files(row):
            return ""
        source = self._sources.get(row.from_host)
        return f"cannot store its files: {source.error}" if source and source.error else WAITING_FOR_FILES

    def has_files(self, row: InboxRow) -> bool:
        """Return whether the files of an open message are complete."""
        return row.key in self._complete

    def is_checking(self, msg_ids: Container[str]) -> bool:
        """Return whether any of these local messages is held only until its files have been found."""
        return self._me.host in self._sources and any(msg_id in msg_ids for msg_id, _ in self._incomplete)

    def check_reply(self, call: int, original: InboxRow) -> Fail | None:
        """Return an error for a reply to a message without its files. Its sender would stop sending them.

        One that a client has fetched had them all, even if `start` is checking them again.
        """
        if original.key not in self._incomplete or original.may_be_seen:
            return None
        text = f"cannot reply to {short_id(original.msg_id)} while its files are still arriving"
        return Fail(call, FAILED, "files-pending", text, "wait until it is delivered, or send a new message")

    def received_bytes(self, row: InboxRow) -> int:
        """Return how much of an open message's files is stored."""
        if self.has_files(row):
            return total_size(row.files)
        source = self._sources.get(row.from_host, _Source())
        return sum(
            content.size - content.size_of(source.missing[content]) for content in source.waiting.get(row.key, ())
        )

    # --- messages

    def on_recorded(self, row: InboxRow, now: Now) -> list[Action]:
        """Follow a message with files from its arrival to its outcome."""
        key = row.key
        if key not in self._ledger.rows:
            self._complete.discard(key)
            if key not in self._incomplete:
                return []
            self._timers.set(("offer", row.gid), now.mono)  # deliver the messages that were behind it
            return [self._abandon(row, now), *self._request(row.from_host, now)]
        if self._ledger.rows[key].state is not InboxState.WAITING:  # it has passed the gate
            self._complete.add(key)
        if key in self._incomplete or self.has_files(row):
            return []
        contents = contents_of(row.files)
        self._incomplete[key] = row
        self._sources.setdefault(row.from_host, _Source()).listed.update(contents)
        return [ReserveFiles(key, row.from_host, contents)]

    def _abandon(self, row: InboxRow, now: Now) -> DiscardFiles:
        contents = self._forget(row.key)
        self._abandoned |= {(row.from_host, row.trace_id, content): None for content in contents}
        while len(self._abandoned) > _MAX_ABANDONED:
            del self._abandoned[next(iter(self._abandoned))]
        self._timers.set(("abandoned-files",), Seconds(now.mono + _ABANDONED_S))
        return DiscardFiles(row.from_host, contents)

    def _clear_abandoned(self, _name: tuple[str, ...], _: Now) -> list[Action]:
        self._abandoned.clear()
        return []

    def _forget(self, key: Key) -> list[Content]:
        """Stop fetching for a message, and return the files that no other incomplete one lists."""
        row = self._incomplete.pop(key)
        source, contents = self._sources[row.from_host], contents_of(row.files)
        source.waiting.pop(key, None)
        source.listed.subtract(contents)
        unlisted = [content for content in contents if not source.listed[content]]
        for content in unlisted:
            del source.listed[content]
            source.missing.pop(content, None)
            source.requested.pop(content, None)
        if not source.listed:
            del self._sources[row.from_host]
            self._timers.cancel(("files", row.from_host))
        return unlisted

    def _on_reserved(self, event: FilesReserved, now: Now) -> list[Action]:
        row = self._incomplete.get(event.key)
        if row is None or row.key not in self._ledger.rows:  # its own `DiscardFiles` may have come first
            return [DiscardFiles(event.files.host, [*event.files.missing])]
        if event.refusal:
            reason = FILE_MISSING if row.from_host == self._me.host else FILES_QUOTA
            return self._fail(row.key, reason, event.refusal, now)
        host, source = row.from_host, self._sources[row.from_host]
        source.waiting[row.key] = contents_of(row.files)
        source.missing.update(event.files.missing)
        if total_size(row.files) <= PUSH_BYTES:
            if not any(source.requested.values()):
                self._wait(host, GRACE_S, now)
            source.requested.update(event.files.missing)
        return self._advance(event.files, source, now)

    def on_no_files(self, message: VerifiedEnvelope, now: Now) -> list[Action]:
        """Fail a message whose sender cannot supply its files."""
        body = NoFiles.from_bytes(message.body)
        row = self._incomplete.get((body.msg_id, body.gid))
        if row is None or row.from_host != message.envelope.host:
            return []
        reason = body.reason if body.reason in (FILES_UNROUTABLE, BROKER_REJECTED) else FILE_MISSING
        return self._fail(row.key, reason, "", now)

    def _fail(self, key: Key, reason: str, detail: str, now: Now) -> list[Action]:
        row = self._ledger.rows.get(key)
        if row is None:
            return []
        if row.auto and row.kind == Kind.REPLY:
            self._timers.set(("offer", row.gid), now.mono)
            discard = self._abandon(row, now)
            return [
                *self._ledger.change(row, files=b""),
                discard,
                *self._want(row, (), now),
                *self._request(row.from_host, now),
            ]
        failed = self._ledger.finish_undelivered(row, now, InboxState.FAILED, reason, detail)
        return [*failed, *self._inbox.intake.reply_failed(row, reason, now), *self._ledger.check_full(row.gid, now)]

    # --- chunks

    def on_chunk(self, tag: Tag, message: VerifiedEnvelope, _: Now) -> list[Action]:
        """Store a chunk. It is acknowledged once it is on the disk."""
        host, chunk = message.envelope.host, Chunk.from_bytes(message.body)
        is_listed = host in self._sources and chunk.content in self._sources[host].listed
        if not is_listed and (host, message.envelope.trace_id, chunk.content) in self._abandoned:
            return [Ack(tag)]
        return [StoreChunk(tag, host, chunk)]

    def _on_stored(self, event: FilesStored, now: Now) -> list[Action]:
        acks = [Ack(tag) for tag in event.tags]
        source = self._sources.get(event.host)
        if source is None:
            return [*acks]
        for content in event.missing.keys() & source.missing.keys():
            source.missing[content] = event.missing[content]
            source.requested[content] = source.requested.get(content, 0) & event.missing[content]
        left = {content: chunks & source.requested.get(content, 0) for content, chunks in source.awaited.items()}
        if left != source.awaited or not any(left.values()):
            source.awaited = left if any(left.values()) else dict(source.requested)
            self._wait(event.host, source.patience_s if event.error else min(source.patience_s, STALL_S), now)
        return [*acks, *self._advance(event, source, now)]

    def _advance(self, event: FilesStored, source: _Source, now: Now) -> list[Action]:
        """Fail or release the messages that are no longer waiting, and request more for the others."""
        rows = [row for key in source.waiting if (row := self._ledger.rows.get(key))]
        changed = [row.gid for row in rows] if event.error != source.error else []
        source.error = event.error
        actions: list[Action] = []
        for row in rows:
            contents = source.waiting[row.key]
            if not event.corrupt.isdisjoint(contents):
                actions += self._fail(row.key, FILE_CORRUPT, "", now)
            elif not any(source.missing[content] for content in contents):
                self._forget(row.key)
                self._complete.add(row.key)
                changed.append(row.gid)
                actions += [*self._ledger.change(row), *self._want(row, (), now)]  # nudges follow written rows
        return [*actions, *self._inbox.intake.release(dict.fromkeys(changed), now), *self._request(event.host, now)]

    # --- requests

    def session_opened(self, now: Now) -> list[Action]:
        hosts = [host for host in self._sources if host not in self._roster.bridged]
        return [action for host in hosts for action in self.peer_online(host, now)]

    def peer_online(self, host: HostId, now: Now) -> list[Action]:
        """Ask again soon, because a host that has restarted or reconnected may have lost the requests."""
        if host not in self._sources:
            return []
        actions = self._request(host, now)
        if not actions:
            self._wait(host, GRACE_S, now)
        return actions

    def _on_stalled(self, host: HostId, now: Now) -> list[Action]:
        source = self._sources.get(host)
        if source is None:
            return []
        source.requested, source.awaited = {}, {}
        self._wait(host, min(max(STALL_S, 2 * source.patience_s), MAX_STALL_S), now)
        rows = filter(None, map(self._ledger.rows.get, source.waiting))
        overdue = [row.key for row in rows if row.expires_at <= now.wall]  # the sender has stopped, but it is kept
        failed = [action for key in overdue for action in self._fail(key, FILE_MISSING, "", now)]
        return [*failed, *self._request(host, now)]

    def _wait(self, host: HostId, patience_s: float, now: Now) -> None:
        self._sources[host].patience_s = patience_s
        is_bridged = host in self._roster.bridged
        is_absent = not self._links.bridge.status.is_live if is_bridged else self._roster.is_offline(host, now.wall)
        self._timers.set(
            ("files", host), Seconds(now.mono + (ABSENT_S if is_absent and patience_s > GRACE_S else patience_s))
        )

    def _request(self, host: HostId, now: Now) -> list[Action]:
        """Fill the window with the missing chunks of the oldest messages."""
        source = self._sources.get(host)
        if source is None:
            return []
        outstanding = sum(chunks.bit_count() for chunks in source.requested.values())
        if outstanding > WINDOW_CHUNKS // 2 or not self._links.link_for(host, Kind.WANT).is_open:
            return []
        room, actions = WINDOW_CHUNKS - outstanding, list[Action]()
        for row in filter(None, map(self._ledger.rows.get, source.waiting)):
            ranges = []
            for number, content in enumerate(source.waiting[row.key] if room else ()):
                for first, count in _runs(source.missing[content] & ~source.requested.get(content, 0), room):
                    source.requested[content] = source.requested.get(content, 0) | ((1 << count) - 1) << first
                    ranges.append(ChunkRange(file=number, first=first, count=count))
                    room -= count
            actions += self._want(row, tuple(ranges), now) if ranges else []
        if actions and not outstanding:
            self._wait(host, max(source.patience_s, STALL_S), now)
        return actions

    def _want(self, row: InboxRow, ranges: tuple[ChunkRange, ...], now: Now) -> list[Action]:
        if row.from_host == self._me.host or not self._links.link_for(row.from_host, Kind.WANT).is_open:
            return []
        body = Want(msg_id=row.msg_id, gid=row.gid, received=self.received_bytes(row), ranges=ranges)
        envelope = control(self._me, Kind.WANT, row.from_host, trace_id=row.trace_id, now=now)
        return [self._links.publish(ForControl(), envelope, body.to_bytes())]


def _runs(mask: int, limit: int) -> Iterator[tuple[int, int]]:
    """Yield the start and length of each run of set bits, lowest first, up to `limit` bits in all."""
    while mask and limit:
        first = (mask & -mask).bit_length() - 1
        rest = mask >> first
        count = min(limit, (~rest & (rest + 1)).bit_length() - 1)
        yield first, count
        mask, limit = rest >> count << (first + count), limit - count
