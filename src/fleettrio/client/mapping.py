"""The state of one `map` call: a batch whose results are returned in input order."""

import collections
import time
import weakref
from collections.abc import Callable, Iterator

from fleettrio import schema
from fleettrio.client.batch import WINDOW, Batch, Task, not_sent, numbered_key
from fleettrio.client.effects import Invoke, Operation
from fleettrio.client.errors import (
    CallFailed,
    ClientError,
    ConnectionLost,
    DaemonMissing,
    MessageFailed,
    OutcomeUnknown,
    error_type,
)
from fleettrio.client.pool import Pool
from fleettrio.client.results import incomplete_error, wait_error
from fleettrio.client.tracker import Change
from fleettrio.errors import NO_BROKER
from fleettrio.limits import MAX_POLL_S
from fleettrio.schema import InboxMessage


class Mapping:
    """Sends the requests as the window allows. A reply counts towards the window until it has been returned."""

    def __init__(
        self,
        pool: Pool,
        bodies: Iterator[str | bytes],
        to_request: Callable[[str | bytes], schema.Send],
        *,
        prepare: Callable[[], Operation[object]],
        key: str,
        deadline: float,
        on_question: Callable[[InboxMessage], object] | None,
        report: Callable[[Change], Operation[None]],
    ) -> None:
        self._batch = Batch(pool, key=key, questions=on_question is not None)
        self._close = weakref.finalize(self, pool.discard)
        self._bodies = enumerate(bodies)
        self._to_request = to_request
        self._prepare = prepare
        """Runs before the first request is made, and again if it failed."""
        self._is_prepared = False
        self._deadline = deadline
        self._on_question = on_question
        self._report = report
        self._tasks: collections.deque[Task] = collections.deque()
        self._has_stepped = False
        self._has_timed_out = False

    def next(self) -> Operation[InboxMessage | ClientError | None]:
        """Return the next item's reply, already acknowledged, or its error. Return None after the last item."""
        if not self._is_prepared:
            yield from self._prepare()
            self._is_prepared = True
        if len(self._tasks) <= WINDOW // 2:
            self._fill()
        if not self._tasks:
            self._close()
            return None
        task = self._tasks[0]
        try:
            while not task.is_finished and not self._has_timed_out:
                yield from self._step()
            yield from self._batch.post_ack([one.msg_id for one in task.tracker.replies], is_last=len(self._tasks) == 1)
        except (ConnectionLost, DaemonMissing) as problem:
            hint = (
                "when the daemon is running again, continue the iteration, or repeat the call with this error's `key`"
            )
            text = f"the outcome of the batch is unknown: {problem}"
            raise OutcomeUnknown(text, hint=hint, reason=problem.reason, key=self._batch.key) from problem
        self._tasks.popleft()
        reply = next(iter(task.tracker.replies), None)
        return reply if reply and not reply.incomplete else self._error(task)

    def _fill(self) -> None:
        for number, body in self._bodies:
            try:
                self._tasks.append(self._batch.add(number, self._to_request(body)))
            except CallFailed as problem:
                self._tasks.append(self._batch.refuse(number, not_sent(problem, problem.reason)))
            if len(self._tasks) >= WINDOW:
                return

    def _step(self) -> Operation[None]:
        batch, left_s = self._batch, max(0.0, self._deadline - time.monotonic())
        batch.finished.clear()
        sends = left_s > 0 or not self._has_stepped
        has_more = yield from batch.step(min(left_s, MAX_POLL_S), self._deadline, sends=sends)
        self._has_stepped = True
        while batch.changes:
            yield from self._report(batch.changes.popleft())
        while batch.questions and self._on_question is not None:
            yield Invoke(self._on_question, batch.questions.popleft())
        if not left_s and not has_more:
            yield from batch.refresh()
            self._has_timed_out = True

    def _error(self, task: Task) -> ClientError:
        key = numbered_key(self._batch.key, task.number)
        if task.tracker.replies:
            return incomplete_error(task.tracker, task.tracker.replies[0], key)
        if error := task.sent.error:
            if error.exit_code == NO_BROKER:
                return MessageFailed(error.message, hint=error.hint, reason=error.reason, key=key)
            kind = error_type(error.reason)
            return kind(error.message, hint=error.hint, reason=error.reason, exit_code=error.exit_code)
        if task.request is not None:
            if task.attempts:
                return OutcomeUnknown("the time ran out while the message was being sent", key=key)
            return MessageFailed("the time ran out before the message was sent", reason="not-sent", key=key)
        return wait_error(task.tracker, key)
