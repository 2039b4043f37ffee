"""The messages that one connection awaits through the `watch` method.

Each message has its own call in the core, which stays open between requests. A message is therefore looked up and
formatted once, however many are awaited, and its reply is reserved for this connection whenever it arrives.
"""

import collections
from collections.abc import Iterable

import trio

from fleettrio.core.model.actions import Fail
from fleettrio.core.model.calls import WaitResult, is_awaited
from fleettrio.core.model.requests import WaitRequested
from fleettrio.core.model.rows import Key, SentRow
from fleettrio.daemon.runtime.calls import CallFailed
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.views.awaited import ORDINARY, Awaited, Status
from fleettrio.ids import Gid
from fleettrio.limits import MAX_FETCH

CHECK_S = 0.5
"""The interval at which awaited messages are checked for a change in what they wait for."""


class Watcher:
    """The open calls of one session, and their results that have not been returned yet."""

    def __init__(self, executor: Executor, session: str) -> None:
        self._executor = executor
        self._session = session
        self._group = executor.calls.group()
        self._open: dict[int, WaitRequested] = {}
        self._seen: dict[int, tuple[SentRow, Status]] = {}
        """The row and the status of each message at the last check. The core keeps a delivered row only briefly."""
        self._check_at = trio.current_time() + CHECK_S
        self._finished: collections.deque[WaitResult] = collections.deque()

    async def add(self, gid: Gid, rows: Iterable[SentRow], until: str, *, questions: bool) -> None:
        """Start waiting for these messages."""
        if events := [self._call(gid, (row,), until, questions) for row in rows]:
            await self._executor.handle(*events)

    async def progress(self, limit_s: float) -> tuple[list[WaitResult], list[SentRow], list[Key]]:
        """Wait up to `limit_s`, and return the finished messages, the changed ones and the caller's questions."""
        deadline = trio.current_time() + limit_s
        while True:
            results = []
            with trio.move_on_at(trio.current_time() if self._finished else min(deadline, self._check_at)):
                results = await self._group.next_results()
            questions, changed = await self._collect(results), self._changes()
            if self._finished or changed or questions or not self._open or trio.current_time() >= deadline:
                return [self._finished.popleft() for _ in range(len(self._finished))[:MAX_FETCH]], changed, questions

    def close(self) -> None:
        """Forget the open calls. The core ends them with the session."""
        for call in self._open:
            self._group.drop(call)

    def _call(self, gid: Gid, rows: tuple[SentRow, ...], until: str, questions: bool) -> WaitRequested:
        call = self._executor.calls.new(self._group)
        self._open[call] = WaitRequested(call, self._session, gid, rows, until, questions, 1)
        return self._open[call]

    async def _collect(self, results: list[tuple[int, object]]) -> list[Key]:
        """Keep the results of finished calls. Return the questions that ended others, and renew those."""
        questions, renewed, failure = list[Key](), [], None
        for call, result in results:
            event = self._open.pop(call)
            seen = self._seen.pop(call, None)
            if isinstance(result, Fail):
                failure = result
                continue
            assert isinstance(result, WaitResult)
            if result.questions:
                questions += result.questions
                renewed.append(self._call(event.gid, result.rows, event.until, event.takes_questions))
                self._seen[renewed[-1].call] = result.rows[0], seen[1] if seen else ORDINARY
            else:
                self._finished.append(result)
        if renewed:
            await self._executor.handle(*renewed)
        if failure is not None:
            raise CallFailed(failure)
        return questions

    def _changes(self) -> list[SentRow]:
        """Return the messages whose status has changed. This runs once per interval, not per reply."""
        if trio.current_time() < self._check_at:
            return []
        self._check_at = trio.current_time() + CHECK_S
        gateway, changed = self._executor.gateway, list[SentRow]()
        awaited = Awaited(gateway, self._executor.clock.now())
        for call, event in self._open.items():
            row, before = self._seen.get(call) or (event.rows[0], ORDINARY)
            row = gateway.outbox.latest(row)
            self._seen[call] = row, (status := awaited.status(row))
            if status != before and is_awaited(row, event.until):
                changed.append(row)
        return changed
