"""Pass transactions from the Trio thread to the writer's thread, and their results back.

Waking a task from another thread costs about as much as a small commit. So while the writer is idle, small transactions
are gathered for one turn of the event loop, and the Trio thread then blocks until they are committed. Small deferred
ones stay here until then, or for `HOLD_S`.

Invariants:
1. Tickets reach the writer in the order submitted, whether or not a task waits for them. Those that were gathered
   together are one item of the queue, because the writer may start a commit between any two items.
2. The Trio thread never touches the disk, and blocks for at most `BLOCK_S`, so a stalled disk cannot stall the daemon.
3. It does not block at all while the latest commit took `QUICK_S` or longer.
"""

import contextlib
import queue
import sqlite3
import time
from collections.abc import Callable

import trio

from fleettrio.daemon.store.statements import Transaction
from fleettrio.errors import StoreError

SMALL_GROUP = 24
"""The most actions that are gathered. While a larger group is written, the daemon has other work to do."""
QUICK_S, BLOCK_S = 0.002, 0.004
HOLD_S = 0.1
LINGER_S = 0.01
WAIT_S = 0.25
"""The longest that a deferred transaction waits for another commit."""
COMMIT_LIMIT_S = 30.0

Job = Callable[[sqlite3.Connection], object]


def disk_stalled() -> StoreError:
    """Return the error that stops the daemon, because the outcome of a write is unknown."""
    return StoreError(f"the disk did not respond for {COMMIT_LIMIT_S:.0f} s", hint="check dmesg")


class Ticket:
    """The pending result of a submitted transaction."""

    __slots__ = ("_error", "_event", "_handoff", "_result", "due", "frees_space", "may_wait", "work")

    def __init__(
        self,
        work: Transaction | Job,
        handoff: Handoff | None = None,
        *,
        may_wait: bool = False,
        frees_space: bool = False,
    ) -> None:
        self.work = work
        self.may_wait = may_wait
        self.frees_space = frees_space
        self.due = time.monotonic() + (WAIT_S if may_wait else 0.0)
        self._handoff = handoff
        self._event = trio.Event()
        self._error: StoreError | None = None
        self._result: object = None

    async def done(self) -> object:
        """Wait until the transaction is durable, and return the job's result, if any.

        Raise `StoreError` if it failed, in which case none of it was written. Cancelling stops only the wait, not the
        transaction.
        """
        if self._handoff:
            await self._handoff.commit_gathered()
        await self._event.wait()
        if self._error is not None:
            raise self._error
        return self._result

    async def failure(self) -> StoreError | None:
        """Wait for the commit even if cancelled, and return its error. Raise `disk_stalled` after `COMMIT_LIMIT_S`."""
        if self._handoff and not self.is_done:
            await self._handoff.commit_gathered()
        if not self.is_done:
            with trio.move_on_after(COMMIT_LIMIT_S, shield=True) as limit:
                await self._event.wait()
            if limit.cancelled_caught:
                raise disk_stalled()
        return self._error

    async def linger(self) -> None:
        """Wait up to `LINGER_S`, even if cancelled, for another transaction to start the commit."""
        with trio.move_on_after(LINGER_S, shield=True):
            await self._event.wait()

    @property
    def is_done(self) -> bool:
        return self._event.is_set()

    def fail(self, error: StoreError) -> None:
        self._error = error

    def set_result(self, result: object) -> None:
        self._result = result

    def wake(self) -> None:
        self._event.set()


class Handoff:
    """The writer's thread reads `queue` and calls `finish`. The other methods are for the Trio thread."""

    def __init__(self, token: trio.lowlevel.TrioToken) -> None:
        self.queue: queue.SimpleQueue[list[Ticket] | None] = queue.SimpleQueue()
        self._token = token
        self._gathered: list[Ticket] = []
        self._gathered_actions = 0
        self._is_awaited = self._has_leader = self._has_timer = False
        self._latest: Ticket | None = None
        """The last ticket in the queue that is not deferred. The writer is idle once it is done."""
        self._is_quick = True
        self._blocked: list[None] = []
        """Has an item while the Trio thread waits on `_finished`. The thread that pops it decides how the wait ends."""
        self._finished: queue.SimpleQueue[list[Ticket]] = queue.SimpleQueue()

    def put(self, ticket: Ticket) -> None:
        self._gathered.append(ticket)
        self._gathered_actions += len(ticket.work.actions) if isinstance(ticket.work, Transaction) else SMALL_GROUP + 1
        self._is_awaited |= not ticket.may_wait
        if self._gathered_actions > SMALL_GROUP or not (self._latest is None or self._latest.is_done):
            self.release()
        elif not self._has_timer:
            self._has_timer = True
            trio.lowlevel.spawn_system_task(self._release_later)

    async def _release_later(self) -> None:
        await trio.sleep(HOLD_S)
        self._has_timer = False
        self.release()

    def release(self) -> None:
        """Queue the gathered tickets for the writer."""
        gathered, self._gathered, self._gathered_actions, self._is_awaited = self._gathered, [], 0, False
        if gathered:
            self.queue.put(gathered)
        for ticket in gathered:
            if not ticket.may_wait:
                self._latest = ticket

    async def commit_gathered(self) -> None:
        """Let other ready tasks add to the gathered tickets, then release them and wait briefly. Not cancellable."""
        if not self._is_awaited or self._has_leader:
            return
        self._has_leader = True
        await trio.lowlevel.cancel_shielded_checkpoint()
        self._has_leader = False
        if not (self._gathered and self._is_quick):
            self.release()
            return
        self._blocked.append(None)
        self.release()
        try:
            group = self._finished.get(timeout=BLOCK_S)
        except queue.Empty:
            group = [] if self._unblock() else self._finished.get()
        _wake_all(group)

    def finish(self, group: list[Ticket], seconds: float = 0.0) -> None:
        """Wake the waiters of a group whose commit took `seconds`."""
        self._is_quick = seconds < QUICK_S
        if self._unblock():
            self._finished.put(group)
            return
        with contextlib.suppress(trio.RunFinishedError):  # then no waiters remain
            self._token.run_sync_soon(_wake_all, group)

    def _unblock(self) -> bool:
        """Return True in exactly one thread for each time that the Trio thread blocks."""
        try:
            self._blocked.pop()
        except IndexError:
            return False
        return True


def _wake_all(tickets: list[Ticket]) -> None:
    for ticket in tickets:
        ticket.wake()
