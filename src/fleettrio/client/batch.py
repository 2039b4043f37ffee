"""Send many messages and collect their outcomes through one connection, for `map`, `send --lines --wait` and `wait`.

Invariants:
1. Every request has an idempotency key, and is kept until the daemon has responded to it. After a restart it is
   repeated, and the unfinished messages are watched again.
2. A reply is acknowledged only by `ack` or `post_ack`. One that was leased to a lost connection is offered again or
   read from the store.
3. All progress is recorded in the batch before the next effect, so an interrupted step can be repeated.
4. At most `WINDOW` messages are unfinished at once, which keeps them and their replies below the default inbox limits.
5. A batch that starts without the broker fails fast, like any send. One that starts with it sets `queue` on its
   requests, so that it outlasts an outage, and the part of a shutdown in which the daemon has no broker.
"""

import collections
import contextlib
import dataclasses
import itertools
import math
import os
from collections.abc import Sequence
from typing import Any

import msgspec

from fleettrio import schema
from fleettrio.client.effects import Operation
from fleettrio.client.errors import CallFailed
from fleettrio.client.link import ATTACH_HINT, REQUEST_LIMIT
from fleettrio.client.pool import Channel, Pool, Use
from fleettrio.client.tracker import Change, Tracker
from fleettrio.errors import USAGE, FleetTrioError
from fleettrio.schema import InboxMessage, MessageView, NotSent
from fleettrio.schema.messages import Ack, Watch, Watched

WINDOW = 500
_WINDOW_BYTES = 32 * 1024 * 1024
MAX_MESSAGES = 256
"""Maximum number of messages in one `send_many` call."""
MAX_BYTES = REQUEST_LIMIT - 1_024
"""Maximum size of the messages in one `send_many` call."""
_MAX_IDS, _MAX_ACKS = 1_000, 200
_MAX_POSTED = 60
"""Less than the number of requests that a connection may have open."""


@dataclasses.dataclass(eq=False)
class Task:
    """One item of a batch: a request, or a message that was sent earlier. It may have several recipients."""

    number: int
    tracker: Tracker
    request: schema.Send | None = None
    """Set until the daemon has responded to it."""
    size: int = 0
    attempts: int = 0
    """How often the request may have reached the daemon."""
    sent: schema.Sent = dataclasses.field(default_factory=schema.Sent)

    @property
    def is_finished(self) -> bool:
        return self.request is None and not self.tracker.open


def not_sent(problem: FleetTrioError, reason: str) -> schema.Sent:
    """Return the result of a request that failed with `problem`."""
    return schema.Sent(error=NotSent(reason, str(problem), problem.hint, problem.exit_code))


def numbered_key(prefix: str, number: int) -> str:
    return f"{prefix}-{number}"


def status_request(ids: list[str]) -> schema.Wait:
    """Return the parameters with which `wait` only reports the current status of sent messages."""
    return schema.Wait(ids, "delivered", 0.0, questions=False)


class Batch:
    """The tasks of one batch. `pool` must serve nothing else, because a watch belongs to its connection."""

    def __init__(self, pool: Pool, *, key: str = "", questions: bool = True, framed: bool = False) -> None:
        self.key = key or os.urandom(16).hex()
        """The prefix of the tasks' idempotency keys."""
        self.unsent: collections.deque[Task] = collections.deque()
        self.unsent_bytes = 0
        self.finished: collections.deque[Task] = collections.deque()
        self.changes: collections.deque[Change] = collections.deque()
        self.questions: collections.deque[InboxMessage] = collections.deque()
        """These three are for the caller to drain."""
        self._pool = pool
        self._takes_questions = questions
        self._is_framed = framed
        self._channel: Channel | None = None
        self._tasks: dict[str, list[Task]] = {}
        """The unfinished tasks, by message id. A repeated id or key gives a message several tasks."""
        self._posted: list[str] = []
        """The replies whose acknowledgement the daemon has not confirmed."""
        self._began_online: bool | None = None
        self._sent_bytes = 0
        self._unwatched: dict[str, str] = {}
        """The ids that the connection does not watch yet, and what to wait for."""

    @property
    def unfinished(self) -> list[Task]:
        """The tasks that were sent and have no outcome yet."""
        return list(dict.fromkeys(task for tasks in self._tasks.values() for task in tasks))

    @property
    def is_active(self) -> bool:
        return bool(self.unsent or self._tasks)

    def add(self, number: int, request: schema.Send, until: str = "answer") -> Task:
        """Add a request, which a later step sends."""
        request.key = request.key or numbered_key(self.key, number)
        task = Task(number, Tracker(until), request, len(msgspec.json.encode(request)) + len(',"queue":true,'))
        if task.size > MAX_BYTES:
            text = f"the request is too large: {task.size} bytes (maximum {MAX_BYTES})"
            return self.refuse(number, schema.Sent(error=NotSent("too-large", text, ATTACH_HINT, USAGE)))
        self.unsent.append(task)
        self.unsent_bytes += task.size
        return task

    def refuse(self, number: int, error: schema.Sent) -> Task:
        """Add a task that has already failed."""
        self.finished.append(task := Task(number, Tracker("answer"), sent=error))
        return task

    def follow(self, number: int, views: Sequence[MessageView], until: str) -> None:
        """Add a message that was sent earlier."""
        self._track(Task(number, Tracker(until, [view for view in views if not view.is_head])))

    def step(self, limit_s: float, deadline: float = math.inf, *, sends: bool = True) -> Operation[bool]:
        """Send what the window allows, then wait up to `limit_s` for progress. Return whether more may be ready.

        A stopped daemon is awaited until the monotonic `deadline` at most.
        """

        def step(channel: Channel) -> Operation[bool]:
            if channel is not self._channel:
                if self._posted:
                    yield from channel.call("ack", Ack(self._posted[:_MAX_ACKS]))
                self._channel = channel
                self._unwatched = {msg_id: tasks[0].tracker.until for msg_id, tasks in self._tasks.items()}
            while sends and (tasks := self._sendable()):
                yield from self._send(channel, tasks)
            return (yield from self._watch(channel, 0.0 if self.finished else limit_s))

        return (yield from self._pool.run(Use.CALL, step, deadline))

    def ack(self, ids: Sequence[str], deadline: float = math.inf) -> Operation[None]:
        """Acknowledge replies and questions."""
        for start in range(0, len(ids), _MAX_ACKS):
            yield from self._call("ack", Ack(list(ids[start : start + _MAX_ACKS])), deadline)

    def post_ack(self, ids: Sequence[str], *, is_last: bool) -> Operation[None]:
        """Like `ack`, but only wait for the daemon now and then, so that many acknowledgements share a commit."""
        self._posted += ids
        channel = self._channel
        if channel and not channel.is_spent and not is_last and len(self._posted) < _MAX_POSTED:
            if ids:
                channel.notify("ack", Ack(list(ids)))
            if not channel.is_spent:
                return
        yield from self.ack(self._posted)
        self._posted = []

    def refresh(self) -> Operation[None]:
        """Read the current status of the unfinished messages, without waiting for a stopped daemon."""
        ids = list(self._tasks)
        for start in range(0, len(ids), _MAX_IDS):
            for view in (yield from self._call("wait", status_request(ids[start : start + _MAX_IDS]), 0.0)).messages:
                for task in self._tasks[view.msg_id]:
                    if not view.is_head:
                        task.tracker.update(view)

    def _call(self, method: str, params: msgspec.Struct, deadline: float) -> Operation[Any]:
        return (yield from self._pool.run(Use.CALL, lambda channel: channel.call(method, params), deadline))

    # --- sending

    def _sendable(self) -> list[Task]:
        """Return the next tasks that fit in the window and in one request."""
        tasks, room, size = list[Task](), WINDOW - len(self._tasks), 0
        for task in itertools.islice(self.unsent, MAX_MESSAGES):
            assert task.request is not None
            room, size = room - len(task.request.to), size + task.size
            if room < 0 or size > min(MAX_BYTES, _WINDOW_BYTES - self._sent_bytes):
                break
            tasks.append(task)
        return tasks

    def _send(self, channel: Channel, tasks: list[Task]) -> Operation[None]:
        requests = [task.request for task in tasks if task.request is not None]
        if self._began_online is None:
            self._began_online = (yield from channel.call("status", schema.Empty())).broker == "connected"
        for task, request in zip(tasks, requests, strict=True):
            task.attempts += 1
            if self._began_online and request.queue is msgspec.UNSET and not request.live:
                request.queue = True
        try:
            results = (yield from channel.call("send_many", schema.SendMany(requests))).results
        except CallFailed as problem:
            if problem.reason == "busy":
                raise
            results = [not_sent(problem, problem.reason)] * len(tasks)
        for task, request, sent in zip(tasks, requests, results, strict=True):
            for status in sent.messages:
                if status.state == "outcome-unknown":  # the daemon may have crashed before publishing it
                    with contextlib.suppress(CallFailed):  # recipients drop a second copy
                        yield from channel.call("retry", schema.Retry(status.msg_id, request.body))
            task.request, task.sent = None, sent
            self.unsent_bytes -= self.unsent.popleft().size
            task.tracker.open = {(status.msg_id, "") for status in sent.messages}
            self._track(task)

    # --- watching

    def _track(self, task: Task) -> None:
        for msg_id in task.tracker.ids:
            if msg_id not in self._tasks:
                self._unwatched[msg_id] = task.tracker.until
            self._tasks.setdefault(msg_id, []).append(task)
        if task.tracker.open:
            self._sent_bytes += task.size
        else:
            self.finished.append(task)

    def _watch(self, channel: Channel, limit_s: float) -> Operation[bool]:
        until = next(iter(self._unwatched.values()), "answer")
        ids = [msg_id for msg_id, goal in itertools.islice(self._unwatched.items(), _MAX_IDS) if goal == until]
        limit_s = limit_s if len(ids) == len(self._unwatched) else 0.0
        params = Watch(ids, until, limit_s, self._is_framed, self._takes_questions)
        self._channel = None  # after an error, it is unknown which ids the connection watches
        watched: Watched = yield from channel.call("watch", params)
        for msg_id in ids:
            del self._unwatched[msg_id]
        for view in watched.changes:
            for task in self._tasks.get(view.msg_id, ()):
                task.tracker.update(view)
                self.changes += task.tracker.changes()
        self.questions += watched.questions
        for outcome in watched.outcomes:
            for task in list(self._tasks.get(outcome.message.msg_id, ())):
                self._record(task, outcome.message, outcome.reply)
        self._channel = channel
        return bool(self._unwatched or watched.outcomes)

    def _record(self, task: Task, view: MessageView, reply: InboxMessage | None) -> None:
        before = task.tracker.ids
        task.tracker.add_outcome(view, reply)
        for msg_id in set(before).difference(task.tracker.ids):
            self._tasks[msg_id].remove(task)
            if not self._tasks[msg_id]:
                del self._tasks[msg_id]
                self._unwatched.pop(msg_id, None)
        if not task.tracker.open:
            self._sent_bytes -= task.size
            self.finished.append(task)
