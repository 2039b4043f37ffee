"""The rendezvous's queues, one per destination alias, in an SQLite file.

Every change is committed with fsync before it is reported. Leases are kept in memory: losing one causes at most a
replay, which the destination detects.

Chunks of attachments have a second queue per alias, which is served last and gives up its space when the store is full.
An alias's other items may take twice the space that is still free, so that an alias that nobody polls leaves room.
"""

import contextlib
import itertools
import os
import shutil
import sqlite3
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from fleettrio._util.files import SQLITE_DURABILITY
from fleettrio.bridge.amq.names import is_chunk
from fleettrio.bridge.rendezvous.budget import Busy
from fleettrio.bridge.rendezvous.protocol import MAX_ITEM_BYTES, Label, Receipt, fingerprint
from fleettrio.errors import StoreError

LEASE_S = 10
DEFER_S = 3600
RETENTION_S = 14 * 86_400
_PROMPT_ATTEMPTS = 3
_CAPACITY_BYTES = 1024**3
_RESERVE_BYTES = 64 * 1024**2
"""Disk space that pushes leave free, because an ACK needs space in the write-ahead log before it frees any."""
_CHUNK_QUEUE = " chunks"
"""Appended to the alias of a chunk."""
_APPLICATION_ID = int.from_bytes(b"ftr1")
_SCHEMA = f"""
BEGIN;
PRAGMA application_id = {_APPLICATION_ID};
CREATE TABLE item(
    seq INTEGER PRIMARY KEY,
    fingerprint TEXT NOT NULL UNIQUE,
    alias TEXT NOT NULL,
    transfer_id TEXT NOT NULL,
    digest TEXT NOT NULL,
    stored_at REAL NOT NULL,
    attempts INTEGER NOT NULL DEFAULT 0,
    deferred_until REAL NOT NULL DEFAULT 0,
    deferred_for TEXT NOT NULL DEFAULT '',
    body BLOB NOT NULL
);
CREATE INDEX item_queue ON item(alias, seq, deferred_until, deferred_for);
CREATE INDEX item_transfer ON item(transfer_id);
CREATE INDEX item_age ON item(stored_at);
COMMIT;
"""
_ROW_BYTES = 4096
"""Charged for each item besides its body: index entries and the unused rest of a page."""
_USAGE = f"""
CREATE TEMP TABLE usage(alias TEXT PRIMARY KEY, bytes INTEGER NOT NULL);
INSERT INTO usage SELECT alias, sum(length(body) + {_ROW_BYTES}) FROM item GROUP BY alias;
CREATE TEMP TRIGGER item_added AFTER INSERT ON item BEGIN
    INSERT INTO usage VALUES (new.alias, length(new.body) + {_ROW_BYTES})
    ON CONFLICT(alias) DO UPDATE SET bytes = bytes + excluded.bytes;
END;
CREATE TEMP TRIGGER item_deleted AFTER DELETE ON item BEGIN
    UPDATE usage SET bytes = bytes - length(old.body) - {_ROW_BYTES} WHERE alias = old.alias;
    DELETE FROM usage WHERE alias = old.alias AND bytes = 0;
END;
"""  # noqa: S608 - only a constant is inserted
"""The size of each queue. It is not part of the file, and is rolled back with the items."""


class OverQuota(StoreError):
    """One alias has used up its share of the store."""


class _Lease(NamedTuple):
    courier: str
    started_at: float
    unacknowledged: set[str]


class _Due(NamedTuple):
    seq: int
    size: int
    attempts: int


class Store:
    """Holds items until they are acknowledged or expire. Methods raise `StoreError` and then change nothing."""

    def __init__(self, db: sqlite3.Connection, folder: Path, clock: Callable[[], float], capacity: int) -> None:
        self._db = db
        self._folder = folder
        self._clock = clock
        self._capacity = capacity
        self._leases: dict[str, _Lease] = {}

    def put(self, items: Sequence[tuple[Label, bytes]]) -> None:
        """Append items to their queues. An identical item keeps its place and is no longer deferred."""
        renew = "UPDATE item SET stored_at = ?, attempts = 0, deferred_until = 0 WHERE fingerprint = ?"
        insert = "INSERT INTO item(stored_at, fingerprint, alias, transfer_id, digest, body) VALUES (?, ?, ?, ?, ?, ?)"
        with self._transaction() as now:
            for label, item in items:
                key, digest = fingerprint(item), label.payload_sha256.lower()
                if not self._db.execute(renew, (now, key)).rowcount:
                    self._check_quota(queue := _queue_of(label))
                    self._make_space(len(item))
                    self._db.execute(insert, (now, key, queue, label.transfer_id, digest, item))

    def lease(
        self, alias: str, limit: int, courier: str = "", refused: Sequence[str] = (), room: int = MAX_ITEM_BYTES
    ) -> list[bytes]:
        """Lease the oldest items of `alias` that are due, or none while another courier holds its lease.

        A named courier ends its own lease by polling again, and only the items that it has `refused` are deferred. An
        anonymous courier reports nothing, so each of its leases counts as a failed attempt until the ACK arrives. It
        may drop a whole batch for one bad item, so it gets each failed item alone, and need not wait for that lease.

        The items fit into `room` bytes. Raises `Busy` if not even the first does.
        """
        with self._transaction() as now:
            self._defer(refused, courier, now)
            held = self._leases.get(alias)
            if held and 0 <= now - held.started_at < LEASE_S and not (courier and courier == held.courier):
                return []
            due = self._due(alias, limit, courier, now)
            is_retry = not courier and bool(due) and due[0].attempts > 0
            if not courier:
                due = due[:1] if is_retry else list(itertools.takewhile(lambda each: not each.attempts, due))
            batch = dict(self._read(due, min(room, MAX_ITEM_BYTES)))
            if due and not batch:
                raise Busy
            if not courier:
                self._defer(list(batch), courier, now)
        self._leases = {
            other: lease for other, lease in self._leases.items() if other != alias and now - lease.started_at < LEASE_S
        }
        if batch and not is_retry:
            self._leases[alias] = _Lease(courier, now, set(batch))
        return list(batch.values())

    def acknowledge(self, receipts: Sequence[Receipt]) -> None:
        """Delete the items of these transfers, if there are any. The last ACK of a batch ends its lease."""
        transfers = [(receipt.transfer_id, receipt.payload_sha256.lower()) for receipt in receipts]
        with self._transaction():
            find = "SELECT alias, fingerprint FROM item WHERE transfer_id = ? AND digest = ?"
            deleted = [row for transfer in transfers for row in self._db.execute(find, transfer)]
            self._db.executemany("DELETE FROM item WHERE transfer_id = ? AND digest = ?", transfers)
        for queue, key in deleted:
            alias = queue.removesuffix(_CHUNK_QUEUE)
            if lease := self._leases.get(alias):
                lease.unacknowledged.discard(key)
                if not lease.unacknowledged:
                    del self._leases[alias]

    def purge(self, alias: str) -> int:
        """Delete all items of `alias`, and return their number."""
        with self._transaction():
            deleted = self._db.execute("DELETE FROM item WHERE alias IN (?, ?)", (alias, alias + _CHUNK_QUEUE)).rowcount
        self._leases.pop(alias, None)
        return deleted

    def _due(self, alias: str, limit: int, courier: str, now: float) -> list[_Due]:
        """Return the next items. Those that an anonymous courier has failed twice come last, as each costs a poll."""
        rows: list[_Due] = []
        for is_last in (False,) if courier else (False, True):
            for queue in (alias, alias + _CHUNK_QUEUE):
                found = self._db.execute(
                    "SELECT seq, length(body), attempts FROM item WHERE alias = ? "
                    "AND (deferred_until <= ? OR deferred_for != ?) AND (? AND attempts > 1) = ? ORDER BY seq LIMIT ?",
                    (queue, now, courier, not courier, is_last, limit - len(rows)),
                )
                rows += map(_Due._make, found)
        return rows

    def _read(self, due: Sequence[_Due], room: int) -> Iterator[tuple[str, bytes]]:
        for each in due:
            room -= each.size
            if room < 0:
                return
            yield self._db.execute("SELECT fingerprint, body FROM item WHERE seq = ?", (each.seq,)).fetchone()

    def _defer(self, keys: Sequence[str], courier: str, now: float) -> None:
        self._db.executemany(
            "UPDATE item SET attempts = attempts + 1, deferred_for = ?, "
            "deferred_until = CASE WHEN attempts + 1 < ? THEN ? ELSE ? END WHERE fingerprint = ?",
            [(courier, _PROMPT_ATTEMPTS, now + LEASE_S, now + DEFER_S, key) for key in keys],
        )

    def _used_bytes(self) -> int:
        pages, free, page_size = (_pragma(self._db, name) for name in ("page_count", "freelist_count", "page_size"))
        return (pages - free) * page_size

    def _check_quota(self, queue: str) -> None:
        """Raise `OverQuota` if a queue of messages has twice the space that is free or taken by chunks."""
        total = "SELECT total(bytes) FROM usage WHERE alias {} ?"
        used = self._db.execute(total.format("="), (queue,)).fetchone()[0]
        if queue.endswith(_CHUNK_QUEUE) or used <= 2 * (free := max(self._capacity - self._used_bytes(), 0)):
            return
        if used > 2 * (free + self._db.execute(total.format("GLOB"), (f"*{_CHUNK_QUEUE}",)).fetchone()[0]):
            raise OverQuota(f"{queue!r} has used up its quota", reason="backlog")

    def _make_space(self, size: int) -> None:
        """Delete the oldest chunks of the largest queues until `size` bytes fit. They will be requested again."""
        evict = (
            "DELETE FROM item WHERE seq = (SELECT min(seq) FROM item WHERE alias = "
            "(SELECT alias FROM usage WHERE alias GLOB ? ORDER BY bytes DESC LIMIT 1))"
        )
        while self._used_bytes() + size > self._capacity:
            if not self._db.execute(evict, (f"*{_CHUNK_QUEUE}",)).rowcount:
                raise StoreError(f"the store has reached its limit of {self._capacity} bytes", reason="backlog")
        if shutil.disk_usage(self._folder).free < _RESERVE_BYTES:
            raise StoreError(f"the store's disk has less than {_RESERVE_BYTES >> 20} MiB free", reason="disk-full")

    @contextlib.contextmanager
    def _transaction(self) -> Iterator[float]:
        """Begin a transaction, delete the expired items and yield the time."""
        now = self._clock()
        try:
            with self._db:
                self._db.execute("DELETE FROM item WHERE stored_at < ?", (now - RETENTION_S,))
                yield now
        except (sqlite3.Error, OSError) as error:
            raise StoreError(f"cannot update the store: {error}") from error


@contextlib.contextmanager
def open_store(
    path: Path, *, clock: Callable[[], float] = time.time, capacity: int = _CAPACITY_BYTES
) -> Iterator[Store]:
    """Open or create the store for the exclusive use of this process, or raise `StoreError`."""
    with contextlib.ExitStack() as stack:
        try:
            if not path.exists():
                path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                path.touch(mode=0o600)
            db = stack.enter_context(contextlib.closing(sqlite3.connect(os.path.abspath(path), timeout=0)))
            db.execute("PRAGMA locking_mode = EXCLUSIVE")
            if not _pragma(db, "page_count"):
                db.executescript(_SCHEMA)
            if _pragma(db, "application_id") != _APPLICATION_ID:
                raise StoreError(f"{path} is not a rendezvous store", reason="foreign", hint="choose another file")
            # Some builds default to overwriting deleted pages, which would make an ACK as large as its item.
            db.executescript(";".join(("PRAGMA journal_mode = WAL", *SQLITE_DURABILITY, "PRAGMA secure_delete = FAST")))
            db.executescript(_USAGE)
        except (sqlite3.Error, OSError) as error:
            hint = "choose a writable file that no other rendezvous is using"
            raise StoreError(f"cannot open the store {path}: {error}", hint=hint) from error
        yield Store(db, path.parent, clock, capacity)


def _queue_of(label: Label) -> str:
    handle = label.dest_alias.partition("/")[2]
    return label.dest_alias + (_CHUNK_QUEUE if is_chunk(handle, str(label.source_message_id)) else "")


def _pragma(db: sqlite3.Connection, name: str) -> int:
    return int(db.execute(f"PRAGMA {name}").fetchone()[0])
