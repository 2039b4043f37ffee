"""The asynchronous interface to a host's SQLite file: messages, entities, peers, settings and journal.

Each `submit` call queues one transaction, in order and without blocking. Its ticket completes when the transaction is
durable. Reads see all completed transactions, and also deferred ones (`may_wait`), which they flush first. Only one
process can have the store open.
"""

import contextlib
import math
import operator
import os
import sqlite3
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from functools import partial
from pathlib import Path

import trio

from fleettrio._util.files import SQLITE_DURABILITY
from fleettrio.config.settings import RETENTION_DAYS
from fleettrio.core.model.actions import StoreAction
from fleettrio.core.model.rows import Entity, Erasure, InboxRow, JournalRow, Key, SentRow
from fleettrio.daemon.clock import SystemClock
from fleettrio.daemon.store import attention, erasing, former_gids, journal, queries
from fleettrio.daemon.store.cache import MAX_KEYS, WriteCache
from fleettrio.daemon.store.crash_guard import CrashGuard, open_crash_guard
from fleettrio.daemon.store.downgrade import secure_copies
from fleettrio.daemon.store.errors import damaged, store_error
from fleettrio.daemon.store.former_gids import FormerGids
from fleettrio.daemon.store.handoff import Ticket
from fleettrio.daemon.store.health import StoreHealth
from fleettrio.daemon.store.history.archive import Archive
from fleettrio.daemon.store.lock import hold_lock, open_store_file
from fleettrio.daemon.store.queries import ActivitySummary
from fleettrio.daemon.store.reader import Reader
from fleettrio.daemon.store.rekey import HostIds, Rekeying, plan_rekeying, rekey
from fleettrio.daemon.store.retention import Pruned, prune_batch
from fleettrio.daemon.store.rollback import CommitCounter, open_counter, read_setting
from fleettrio.daemon.store.schema import MIGRATIONS, SENT_TEXT, Migration, migrate
from fleettrio.daemon.store.snapshot import PROBE, StoreContents, load_contents
from fleettrio.daemon.store.space import enable_incremental_vacuum, reclaim_batch
from fleettrio.daemon.store.statements import Transaction
from fleettrio.daemon.store.tables import StoredMessage
from fleettrio.daemon.store.writer import CLOSE_S, AfterCommit, Writer
from fleettrio.errors import StoreError
from fleettrio.identity.private_files import make_private_folder
from fleettrio.ids import FleetId, Gid, HostId, MsgId, TraceId, WallMs, short_id

PAGE_SIZE = 8192
"""For new files. Most pages hold rows that were written together."""
_WRITER_PRAGMAS = (
    "PRAGMA busy_timeout = 2000",
    f"PRAGMA page_size = {PAGE_SIZE}",
    "PRAGMA journal_mode = WAL",
    *SQLITE_DURABILITY,
    "PRAGMA wal_autocheckpoint = 2048",  # pages (16 MiB); an idle writer checkpoints sooner
    "PRAGMA journal_size_limit = 33554432",  # above the checkpoint size, as regrowing a truncated WAL is slow
    "PRAGMA cache_size = -16384",
    "PRAGMA temp_store = MEMORY",  # for savepoint and statement rollback data
    "PRAGMA mmap_size = 0",
    "PRAGMA trusted_schema = OFF",
)
_READER_PRAGMAS = ("PRAGMA busy_timeout = 2000", "PRAGMA query_only = ON", "PRAGMA mmap_size = 0")
_PROBE_BYTES = 16_384


class Store:
    """An open store. Create one with `open_store`.

    Every coroutine can raise `StoreError`. Cancelling a caller does not cancel its write.
    """

    def __init__(
        self,
        path: Path,
        writer: Writer,
        reader: Reader,
        crash_guard: CrashGuard | None = None,
        *,
        history_reader: Reader | None = None,
        keep_sent: bool = True,
    ) -> None:
        self.path = path
        self._writer = writer
        self._reader = reader
        self._crash_guard = crash_guard
        self._cache = WriteCache()
        self._erased: dict[tuple[MsgId, HostId], bool] = {}
        """The erased messages, and whether the file is free of them."""
        self._host = HostId("")
        self._too_large: StoreError | None = None
        self.keep_sent = keep_sent
        self.history = Archive(history_reader or reader, writer, self._flush)
        self.health = writer.health
        self.former_gids = FormerGids()
        """The earlier gids of local entities. Set by `load`."""

    @property
    def crash_guard(self) -> CrashGuard:
        """The record of in-flight deliveries and earlier crashes. Only a simulated, in-memory store has none."""
        assert self._crash_guard is not None
        return self._crash_guard

    # --- writing --------------------------------------------------------------------------------

    def submit(self, actions: Sequence[StoreAction], at: WallMs, *, may_wait: bool = False) -> Ticket:
        """Queue one transaction without blocking. Transactions commit in the order submitted.

        `at` is the current wall time, used for idempotency keys and for journal entries without a timestamp. Set
        `may_wait` to defer the write to the next commit. Raise `StoreError` (`closed` or `backlog`) if the transaction
        was not queued.
        """
        written = (
            [erasing.redact_action(each, self._erased, self._host) for each in actions] if self._erased else actions
        )
        ticket = self._writer.submit(Transaction(written, at, self.keep_sent), may_wait=may_wait)
        self._cache.add(actions)
        if written is not actions and any(map(operator.is_not, written, actions, strict=True)):
            self._cache.forget_messages()
        self.history.note_changes(len(actions))
        return ticket

    async def probe(self) -> None:
        """Check that the store is writable by writing and deleting a small row. Raise `StoreError` if it is not."""
        await self._writer.submit(_write_probe).done()
        await self._writer.submit(_remove_probe).done()

    async def prune(self, now: WallMs, bridged: Sequence[str] = (), days: int = RETENTION_DAYS) -> Pruned:
        """Delete old rows (see `store.retention`) and shrink the file.

        Both happen in small transactions, so that deliveries can commit in between.
        """
        total = Pruned()
        while True:
            pruned = await self._writer.submit(partial(prune_batch, now=now, bridged=bridged, days=days)).done()
            if not isinstance(pruned, Pruned) or pruned.is_empty:
                break
            self._cache.forget_messages()
            self.history.note_changes()
            total += pruned
        while await self._writer.submit(reclaim_batch, frees_space=True).done():
            pass
        return total

    async def scrub(self, erasures: Sequence[Erasure], me: HostId, limit_s: float = math.inf) -> None:
        """Remove the text of messages from the file and from all later writes (see `store.erasing`).

        Commits wait meanwhile. If that takes more than `limit_s`, this and all later calls fail.
        """
        self._host = me
        due = [each for each in erasures if not self._erased.setdefault(each.name, each.is_scrubbed)]
        if not due:
            return
        self._cache.forget_messages()
        await self._writer.submit(partial(erasing.redact, erasures=due, me=me)).done()
        self.history.note_changes()
        if self._too_large:
            raise self._too_large
        try:
            await self._writer.submit(AfterCommit(partial(erasing.rewrite, path=self.path, limit_s=limit_s))).done()
        except StoreError as error:
            self._too_large = error if error.reason == erasing.TOO_LARGE else None
            raise
        self._erased |= {each.name: True for each in due}

    async def dismiss(self, items: Mapping[str, int], at: WallMs) -> None:
        """Record that the operator has dismissed these items, given as their ids and when they began."""
        await self._writer.submit(partial(attention.dismiss, items=items, at=at)).done()

    async def rekey(self, plan: Rekeying) -> None:
        """Apply the result of `plan_rekeying` in one transaction. Call this before `load`."""
        try:
            await self._writer.submit(partial(rekey, plan=plan)).done()
        except StoreError:
            if plan.gids:  # otherwise no row is affected, and a daemon can still start on a full disk
                raise

    # --- reading --------------------------------------------------------------------------------

    async def _flush(self) -> None:
        """Commit the deferred transactions."""
        if self._writer.has_deferred:
            await self.wait_for_commits()

    async def wait_for_commits(self) -> None:
        """Wait until reads see every transaction that has been submitted."""
        with contextlib.suppress(StoreError):  # a failed write leaves nothing to read
            await self.submit((), WallMs(0)).done()

    async def _read[T](self, query: Callable[[sqlite3.Connection], T], *, allow_stale: bool = False) -> T:
        if not allow_stale:
            await self._flush()
        try:
            return await self._reader.read(query)
        except StoreError as error:
            self.health.on_error(error)
            raise

    async def load(self, now: WallMs | None = None) -> StoreContents:
        """Load the state to restore at start-up. `now` decides which rows have expired and defaults to the clock."""
        at = SystemClock().wall() if now is None else now
        contents = await self._read(partial(load_contents, now=at))
        self.former_gids = FormerGids.decode(contents.settings.get(former_gids.SETTING))
        return contents

    async def plan_rekeying(self, ids: HostIds, solo: FleetId, likely_hosts: Sequence[HostId]) -> Rekeying | None:
        """Return the changes that move the store to `ids`, or None if it already uses them (see `store.rekey`)."""
        return await self._read(partial(plan_rekeying, ids=ids, solo=solo, likely_hosts=likely_hosts))

    async def setting(self, key: str) -> str | None:
        return await self._read(partial(read_setting, key=key))

    async def lookup_inbox(self, keys: Sequence[Key]) -> list[InboxRow | None]:
        """Return the ledger row for each key, or None where there is none."""
        if not self._cache.is_primed:
            self._cache.prime(await self._read(queries.max_msg_id))
        uncertain = [key for key in keys if not self._cache.is_new(key)]
        if not uncertain:
            return [None] * len(keys)
        rows = dict(zip(uncertain, await self._read(partial(queries.received, keys=uncertain)), strict=True))
        return [rows.get(key) for key in keys]

    async def lookup_sent(self, keys: Sequence[Key]) -> list[SentRow | None]:
        """Return the outbox row for each key, or None where there is none."""
        return await self._read(partial(queries.sent, keys=keys))

    async def replies(self, keys: Sequence[Key], traces: Sequence[TraceId]) -> list[tuple[SentRow, bytes | None]]:
        """Return the replies to these received messages, which belong to `traces`, each with its body if it is kept."""
        return await self._read(partial(queries.replies, keys=keys, traces=traces))

    async def sent(self, msg_id: MsgId, gid: Gid) -> SentRow | None:
        return (await self.lookup_sent([(msg_id, gid)]))[0]

    async def count_inbox(self, gid: Gid, open_only: bool = False) -> int:
        """Return the number of rows that `inbox_rows` would return without a limit."""
        return await self._read(partial(queries.count_inbox, gid=gid, open_only=open_only))

    async def count_sent(self, sender: Gid) -> int:
        """Return the number of rows that `sent_rows` would return without a limit."""
        return await self._read(partial(queries.count_sent, sender=sender))

    async def inbox_rows(self, gid: Gid | None, open_only: bool = False, limit: int = 50) -> list[InboxRow]:
        """Return the messages received by `gid`, or by all entities if it is None, newest first."""
        return await self._read(partial(queries.inbox_rows, gid=gid, open_only=open_only, limit=limit))

    async def sent_rows(self, sender: Gid | None, limit: int = 50) -> list[SentRow]:
        """Return the messages sent by `sender`, or by all entities if it is None, newest first."""
        return await self._read(partial(queries.sent_rows, sender=sender, limit=limit))

    async def sent_by_ids(self, msg_ids: Sequence[str]) -> list[SentRow]:
        """Return the outbox rows that have these full ids."""
        return await self._read(partial(queries.sent_by_ids, msg_ids=msg_ids))

    async def find(self, part: str, *, allow_stale: bool = False) -> tuple[list[InboxRow], list[SentRow]]:
        """Return up to 1,000 received and 1,000 sent rows whose id ends with `part`, or failing that starts with it.

        `part` may be a full id; fewer than 4 characters match nothing. Set `allow_stale` to skip flushing deferred
        writes, if the caller has the latest states in memory.
        """
        return await self._read(partial(queries.find, part=part), allow_stale=allow_stale)

    async def by_trace(self, part: str) -> tuple[list[InboxRow], list[SentRow]]:
        """Search like `find`, but by trace id. Rows are returned in send order."""
        return await self._read(partial(queries.by_trace, part=part))

    async def message(self, msg_id: MsgId, gid: Gid) -> StoredMessage | None:
        """Return the bytes of a received message, or None if they were never stored, are pruned or are damaged."""
        return (await self.messages([(msg_id, gid)]))[0]

    async def messages(self, keys: Sequence[Key]) -> list[StoredMessage | None]:
        """Return the result of `message` for each key, in order."""
        cached = self._cache.messages(keys)
        if cached is not None:
            return [*cached]
        found, unreadable = await self._read(partial(queries.messages, keys=keys))
        if unreadable:
            self.health.on_error(damaged(f"message {short_id(unreadable[0][0])} is damaged in the store"))
        return found

    async def sent_body(self, row: SentRow) -> bytes | None:
        """Return the body of a sent message, or None if it was not kept, is pruned or is damaged.

        A local recipient's copy, or one that awaits a resend, serves too.
        """
        stored = await self.messages([(row.msg_id, Gid(SENT_TEXT)), row.key])
        return next((each.body for each in stored if each and queries.is_intact(row.header, each.body, row.leaf)), None)

    async def last_delivered(self, gid: Gid) -> InboxRow | None:
        """Return the message most recently injected into or offered to `gid`."""
        return await self._read(partial(queries.last_delivered, gid=gid))

    async def reply_target(self, gid: Gid) -> InboxRow | None:
        """Return the default target for a reply from `gid`: the latest suitable message delivered to it."""
        return await self._read(partial(queries.reply_target, gid=gid))

    async def answer_target(self, gid: Gid, max_questions: int) -> InboxRow | None:
        """Return the default target for an answer from `gid`, considering its latest `max_questions` questions."""
        return await self._read(partial(queries.answer_target, gid=gid, max_questions=max_questions))

    async def unanswered(self, gid: Gid, now: WallMs) -> list[InboxRow]:
        """Return up to 32 messages delivered to `gid` that are still waiting for its reply, newest first."""
        return await self._read(partial(queries.unanswered, gid=gid, now=now))

    async def activity_since(self, start: WallMs, operator: Gid) -> ActivitySummary:
        """Summarise the events on this host after `start`, for the operator."""
        return await self._read(partial(queries.activity_since, start=start, operator=operator))

    async def dismissed(self) -> dict[str, int]:
        return await self._read(attention.dismissed)

    async def last_sent(self, sender: Gid) -> SentRow | None:
        return await self._read(partial(queries.last_sent, sender=sender))

    async def key(self, key: str, sender: Gid) -> tuple[MsgId, ...] | None:
        """Return the message ids recorded under the sender's idempotency key, or None if the key is unused."""
        return await self._read(partial(queries.key, name=key, sender=sender))

    async def rows_by_key(self, keys: Collection[str], sender: Gid) -> Mapping[str, tuple[SentRow, ...]]:
        """Return the outbox rows recorded under each of the sender's idempotency keys."""
        used = self._cache.used_keys
        if not used.is_primed:
            used.prime(await self._read(partial(queries.used_keys, limit=MAX_KEYS)))
        found: dict[str, tuple[SentRow, ...]] = dict.fromkeys(keys, ())
        if uncertain := [*filter(used.may_have, keys)]:
            found |= await self._read(partial(queries.rows_by_key, names=uncertain, sender=sender))
        return found

    async def rows_by_prefix(self, prefix: str, sender: Gid) -> Mapping[str, tuple[SentRow, ...]]:
        """Return the outbox rows recorded under each of the sender's keys of the form `PREFIX-NUMBER`."""
        return await self._read(partial(queries.rows_by_prefix, prefix=prefix, sender=sender))

    async def entity_by_token(self, token_hash: bytes) -> Entity | None:
        return await self._read(partial(queries.entity_by_token, token_hash=token_hash))

    async def removed_agents(self, limit: int = 1000) -> list[Gid]:
        """Return the permanently removed local agents that are still in the journal, newest first."""
        return await self._read(partial(journal.removed_agents, limit=limit))

    async def journal(
        self, msg_ids: Sequence[MsgId] = (), trace_id: TraceId | None = None, limit: int = 1000
    ) -> list[JournalRow]:
        """Return the newest `limit` journal entries for these messages and this trace (full ids), oldest first."""
        return await self._read(partial(journal.journal, msg_ids=msg_ids, trace_id=trace_id, limit=limit))

    # --- gauges ---------------------------------------------------------------------------------

    def size_bytes(self) -> int:
        """Return the size on disk, including the WAL."""
        return os.stat(self.path).st_size + self._writer.wal_bytes()

    def wal_bytes(self) -> int:
        """Return the size of the WAL, which grows when checkpoints cannot finish."""
        return self._writer.wal_bytes()

    @property
    def commits(self) -> int:
        """The number of commits (fsyncs) since opening. Under load, several transactions share one commit."""
        return self._writer.commits

    @property
    def pending_count(self) -> int:
        """The number of transactions that await their commit."""
        return self._writer.pending_count


@contextlib.asynccontextmanager
async def open_store(
    path: Path,
    *,
    at: WallMs | None = None,
    migrations: Sequence[Migration] = MIGRATIONS,
    crash_limit: int = 0,
    keep_sent: bool = True,
) -> AsyncIterator[Store]:
    """Open the store at `path`, creating the file (mode 0600) and its directory if necessary.

    `at` is the current time, which becomes the creation time of a new store. `crash_limit` crashes within a minute turn
    on safe mode (`CrashGuard.safe_mode_reason`); 0 disables this. Without `keep_sent`, the text of sent messages is
    not added to the history.

    A store that is older than this host's history is made safe first (`store.rollback`).

    Raise `StoreError` if another daemon has the store, its schema is newer, the file is corrupt or the disk is full. On
    exit, even when cancelled, pending writes get up to 30 s to finish and the file is closed.
    """
    make_private_folder(path.parent)
    clock = SystemClock()
    now = clock.wall() if at is None else at
    offset_ms = now - clock.wall()
    with hold_lock(path), open_crash_guard(path, now, crash_limit) as crash_guard, open_counter(path) as counter:
        writing, *reading = await trio.to_thread.run_sync(_connect, path, migrations, now, counter)
        writer = Writer(writing, path, trio.lowlevel.current_trio_token(), counter)
        reader, history_reader = map(Reader, reading)
        writer.start()
        try:
            yield Store(path, writer, reader, crash_guard, history_reader=history_reader, keep_sent=keep_sent)
        finally:
            await history_reader.close()
            await reader.close()
            await writer.close()
            secure = partial(secure_copies, path, len(migrations), WallMs(clock.wall() + offset_ms), is_closed=True)
            with trio.CancelScope(shield=True, deadline=trio.current_time() + CLOSE_S):
                await trio.to_thread.run_sync(secure, abandon_on_cancel=True)


def _connect(
    path: Path, migrations: Sequence[Migration], now: WallMs, counter: CommitCounter
) -> list[sqlite3.Connection]:
    """Return the write connection and two read connections."""
    opened: list[sqlite3.Connection] = []
    try:
        os.close(open_store_file(path))
        for pragmas, mode in ((_WRITER_PRAGMAS, "rw"), (_READER_PRAGMAS, "ro"), (_READER_PRAGMAS, "ro")):
            connection = sqlite3.connect(
                f"{path.absolute().as_uri()}?mode={mode}", uri=True, isolation_level=None, check_same_thread=False
            )
            opened.append(connection)
            for pragma in pragmas:
                connection.execute(pragma).fetchall()
            if connection is opened[0]:
                is_new = migrate(connection, path, migrations, now) == 0
                counter.check(connection, StoreHealth(path), now, is_new=is_new)
                secure_copies(path, len(migrations), now, is_closed=False)
                enable_incremental_vacuum(connection, path)
        return opened
    except (sqlite3.Error, OSError, StoreError) as error:
        for connection in opened:
            connection.close()
        if isinstance(error, StoreError):
            raise
        raise store_error(error, f"opening {path}") from error


def _write_probe(connection: sqlite3.Connection) -> None:
    connection.execute("INSERT OR REPLACE INTO setting(key, value) VALUES (?, zeroblob(?))", (PROBE, _PROBE_BYTES))


def _remove_probe(connection: sqlite3.Connection) -> None:
    connection.execute("DELETE FROM setting WHERE key = ?", (PROBE,))
