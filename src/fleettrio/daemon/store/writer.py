"""The single writer thread, which batches transactions into group commits.

Invariants:
- Only this connection writes and checkpoints. Two such connections can corrupt the WAL in SQLite before 3.51.3.
- Transactions run in the order submitted, whether or not a task is still waiting for them (`store.handoff`). Only a
  deferred outbox update can be overtaken, by transactions that write other rows (`store.delayed`).
- All queued transactions, up to `GROUP_LIMIT`, share one commit and one fsync. The writer never waits for a group to
  fill, but a deferred transaction (`may_wait`) waits for the next commit until it is due.
- An invalid transaction fails alone. A commit or disk error fails the whole group. The deferred transactions at the
  start of the first such group join the next commit, because nobody waits for them to roll back their changes.
- Waiters are woken after the commit, never before.
"""

import contextlib
import itertools
import math
import os
import queue
import sqlite3
import threading
import time
from collections import deque
from pathlib import Path

import msgspec
import trio

from fleettrio.daemon.store.delayed import DelayedUpdates
from fleettrio.daemon.store.errors import STATEMENT_ERRORS, is_fatal, store_error
from fleettrio.daemon.store.handoff import Handoff, Job, Ticket
from fleettrio.daemon.store.health import StoreHealth
from fleettrio.daemon.store.rollback import CommitCounter
from fleettrio.daemon.store.statements import Statements, Transaction
from fleettrio.errors import StoreError

GROUP_LIMIT = 256
"""Number of transactions at which a commit starts, even if more are queued."""
BACKLOG_LIMIT = 16_384
"""Maximum number of uncommitted transactions. Only a stalled disk lets so many wait."""
IDLE_S = 60.0
"""Idle time before a checkpoint. The WAL keeps its size, because a commit that must extend the file is slower."""
TRUNCATE_AFTER_S = 1.0
"""Idle time before the WAL is truncated, which happens only after start-up and after a job that `frees_space`."""
CLOSE_S = 30.0
"""Time limit for writing the backlog when the store closes."""


class AfterCommit(msgspec.Struct, frozen=True):
    """A job that cannot run in a transaction. It runs after its group's commit, and may also raise `StoreError`."""

    work: Job

    def __call__(self, _: sqlite3.Connection) -> None:
        """Do nothing within the transaction."""


class Writer:
    """Owns the write connection and its thread from `start` to `close`."""

    def __init__(
        self,
        connection: sqlite3.Connection,
        path: Path,
        token: trio.lowlevel.TrioToken,
        counter: CommitCounter | None = None,
    ) -> None:
        self.health = StoreHealth(path)
        self._counter = counter
        self._connection = connection
        self._wal = path.with_name(f"{path.name}-wal")
        self._handoff = Handoff(token)
        self._queue = self._handoff.queue
        self._thread = threading.Thread(target=self._run, name="fleettrio-store")
        self._closed = False
        self._deferred: deque[Ticket] = deque()
        """Deferred transactions, some of which may have been committed. Only the Trio thread uses this."""
        self._delayed = DelayedUpdates[Ticket]()
        self._unwritten: list[Ticket] | None = None
        """The deferred transactions to try again, or None unless the last commit failed."""
        self._idle_s = TRUNCATE_AFTER_S
        """Idle time before the next checkpoint, or infinity if none is needed."""
        self._truncates = True
        self.commits = 0
        """Number of successful commits."""
        self.transactions = 0
        """Number of transactions processed, including failed ones."""
        self._submitted = self._finished = 0  # each is written by one thread

    def start(self) -> None:
        self._thread.start()

    @property
    def pending_count(self) -> int:
        """The number of transactions that await their commit, including deferred ones."""
        return self._submitted - self._finished

    @property
    def has_deferred(self) -> bool:
        """Whether a deferred transaction has yet to be committed."""
        self._forget_done()
        return bool(self._deferred)

    def _forget_done(self) -> None:
        while self._deferred and self._deferred[0].is_done:
            self._deferred.popleft()

    def submit(self, work: Transaction | Job, *, may_wait: bool = False, frees_space: bool = False) -> Ticket:
        """Queue a transaction without blocking, or raise `StoreError` (`closed` or `backlog`)."""
        if self._closed:
            raise StoreError("the store is closed", reason="closed")
        if self.pending_count >= BACKLOG_LIMIT:
            raise StoreError(
                f"{BACKLOG_LIMIT} transactions are waiting to be written", reason="backlog", hint="check the disk load"
            )
        ticket = Ticket(work, self._handoff, may_wait=may_wait, frees_space=frees_space)
        if may_wait:
            self._forget_done()
            self._deferred.append(ticket)
        self._submitted += 1
        self._handoff.put(ticket)
        return ticket

    async def close(self) -> None:
        """Write all queued transactions and close the connection, waiting up to `CLOSE_S` even if cancelled."""
        self._closed = True
        self._handoff.release()
        self._queue.put(None)
        with trio.move_on_after(CLOSE_S) as scope:
            scope.shield = True
            await trio.to_thread.run_sync(self._thread.join, abandon_on_cancel=True)

    # --- in the writer's thread -----------------------------------------------------------------

    def _run(self) -> None:
        group: list[Ticket] = []
        try:
            closing = False
            while not closing:
                group, closing = self._next_group()
                if group:
                    began = time.monotonic()
                    self._commit(group)
                    self._finished += len(group)
                    self._handoff.finish(group, time.monotonic() - began)
                    group = []
                else:
                    self._checkpoint()
        finally:
            self._closed = True
            self._connection.close()
            self._fail_remaining([*group, *self._delayed.take(math.inf)])

    def _next_group(self) -> tuple[list[Ticket], bool]:
        """Return the next group to commit and whether the writer is closing.

        After `_idle_s` without work, return an empty group to trigger a checkpoint.
        """
        group: list[Ticket] = []
        commit_at, idle_at = self._delayed.next_due, time.monotonic() + self._idle_s
        while len(group) < GROUP_LIMIT:
            until = commit_at if commit_at < math.inf else idle_at
            try:
                tickets = self._queue.get(timeout=None if until == math.inf else max(0.0, until - time.monotonic()))
            except queue.Empty:
                break
            if tickets is None:
                return [*group, *self._delayed.take(math.inf)], True
            for ticket in tickets:
                commit_at = min(commit_at, ticket.due)
                group += self._admit(ticket)
        return [*group, *self._delayed.take(time.monotonic() if group else math.inf)], False

    def _admit(self, ticket: Ticket) -> list[Ticket]:
        """Return the tickets that join the next commit when `ticket` arrives."""
        actions = ticket.work.actions if isinstance(ticket.work, Transaction) else ()
        if self._counter:
            self._counter.note(actions)
        return self._delayed.add(ticket, actions, ticket.due if ticket.may_wait else None)

    def _commit(self, group: list[Ticket]) -> None:
        self.transactions += len(group)
        if self._unwritten:
            group = [*self._unwritten, *group]
        try:
            if self._connection.in_transaction:  # a disk error made the previous rollback fail
                self._connection.execute("ROLLBACK")
            self._connection.execute("BEGIN IMMEDIATE")
            changes = self._connection.total_changes
            if not (is_batched := self._write_batched(group)):
                for ticket in group:
                    self._write_isolated(ticket)
                    self._truncates |= ticket.frees_space
            counter = self._counter if self._connection.total_changes != changes else None  # or an empty commit syncs
            if counter:
                counter.increment(self._connection)
            self._connection.execute("COMMIT")
            if counter:
                counter.committed()
            self.commits += 1
            self._unwritten = None
            self._idle_s = TRUNCATE_AFTER_S if self._truncates else IDLE_S
        except sqlite3.Error as error:
            for ticket in group:
                ticket.fail(store_error(error, "writing the store"))
            self._roll_back()
            self.health.on_error(store_error(error, "writing the store"))
            self._keep_deferred(group, error)
        else:
            if not is_batched:
                self._run_after_commit(group)

    def _keep_deferred(self, failed: list[Ticket], error: sqlite3.Error) -> None:
        """Choose the transactions to try again. One that meets a damaged page would fail every later commit."""
        if not is_fatal(error) or store_error(error, "").reason == "corrupt":
            self._unwritten = []
        elif self._unwritten is None:  # a later one may build on a change that is rolled back
            self._unwritten = list(itertools.takewhile(lambda ticket: ticket.may_wait, failed))

    def _run_after_commit(self, group: list[Ticket]) -> None:
        for ticket in group:
            try:
                if isinstance(ticket.work, AfterCommit):
                    ticket.work.work(self._connection)
            except StoreError as error:
                ticket.fail(error)
            except (sqlite3.Error, OSError) as error:
                ticket.fail(store_error(error, "writing the store"))

    def _write_batched(self, group: list[Ticket]) -> bool:
        """Write the whole group with batched statements, or write nothing and return False if that is not possible.

        This fast path uses no savepoint, because SQLite would copy every page changed after it to a separate journal.
        """
        statements = Statements()
        for ticket in group:
            if not isinstance(ticket.work, Transaction):
                return False
            statements.add(ticket.work)
        try:
            statements.run(self._connection)
        except STATEMENT_ERRORS as error:
            if is_fatal(error):
                raise
            self._connection.execute("ROLLBACK")
            self._connection.execute("BEGIN IMMEDIATE")
            return False
        return True

    def _write_isolated(self, ticket: Ticket) -> None:
        work = ticket.work
        if isinstance(work, Transaction):
            statements = Statements()
            statements.add(work)
            error = self._write(statements.run)
        else:
            error = self._write(lambda connection: ticket.set_result(work(connection)))
        if error:
            ticket.fail(store_error(error, "writing rows"))

    def _write(self, work: Job) -> Exception | None:
        """Run `work` in a savepoint. Return its error after rolling back, or raise if the whole commit is lost."""
        self._connection.execute("SAVEPOINT work")
        try:
            work(self._connection)
        except STATEMENT_ERRORS as error:
            if is_fatal(error):
                raise
            self._connection.execute("ROLLBACK TO work")
            self._connection.execute("RELEASE work")
            return error
        self._connection.execute("RELEASE work")
        return None

    def _roll_back(self) -> None:
        # On a full disk SQLite has often rolled back already. If this fails too, closing the connection rolls back.
        with contextlib.suppress(sqlite3.Error):
            if self._connection.in_transaction:
                self._connection.execute("ROLLBACK")

    def _checkpoint(self) -> None:
        # If the disk is full or a reader is active, the WAL stays valid until the next checkpoint.
        mode = "TRUNCATE" if self._truncates else "RESTART"
        with contextlib.suppress(sqlite3.Error):
            (timeout_ms,) = self._connection.execute("PRAGMA busy_timeout").fetchone()
            self._connection.execute("PRAGMA busy_timeout = 0")  # waiting for a backup to finish would delay commits
            try:
                (is_busy, *_), *_ = self._connection.execute(f"PRAGMA wal_checkpoint({mode})").fetchall()
            finally:
                self._connection.execute(f"PRAGMA busy_timeout = {timeout_ms}")
            if not is_busy:
                self._idle_s, self._truncates = math.inf, False

    def wal_bytes(self) -> int:
        """Return the current size of the WAL file."""
        try:
            return os.stat(self._wal).st_size
        except FileNotFoundError:
            return 0

    def _fail_remaining(self, rest: list[Ticket]) -> None:
        """Fail the tickets left by a bug in this thread or submitted during shutdown, so that no waiter hangs."""
        with contextlib.suppress(queue.Empty):
            while True:
                rest += self._queue.get_nowait() or ()
        for ticket in rest:
            ticket.fail(StoreError("the store was closed before the transaction was written", reason="closed"))
        if rest:
            self._handoff.finish(rest)
