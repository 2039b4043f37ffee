"""The state of one `serve` call. *Slots* run the handler, while one loop exchanges batches with the daemon.

    fetched ──a slot is free──► running ──► result ──`work` returns──► stored
       └──waited `RETURN_S`, or the worker stops──► returned to the inbox

Invariants:
1. A result is kept until the daemon has confirmed it, and a message that is offered again meanwhile is not run again.
2. Beyond its free slots, the worker fetches only as many messages as it has lately finished in `AHEAD_S`. Slow tasks
   therefore wait in its inbox, where they can be cancelled or go to an idle member.
3. A message that may have been delivered before runs alone, once all earlier results are stored. If it crashes the
   worker, the daemon then blames that message and no other.
4. Replies are acknowledged without being handled, since a call that waits for one gets the stored copy.
5. Without a given prefetch, `client.pace` sets the room and the size of a fetch. The worker fetches only for a free
   slot, and makes one call for each batch. Neither a result nor a message waits behind a slow task beyond `BATCH_S`.
"""

import collections
import contextlib
import functools
import logging
import math
import os
import signal
import socket
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from types import FrameType

from fleettrio.client.batch import MAX_BYTES
from fleettrio.client.effects import Operation, Ready
from fleettrio.client.errors import CallFailed, ClientClosed, ClientError, ConnectionLost, DaemonMissing
from fleettrio.client.pace import AHEAD_S, Pace
from fleettrio.client.pool import Channel, Pool, Use
from fleettrio.limits import MAX_FETCH, MAX_POLL_S, MAX_ROOM
from fleettrio.schema import InboxMessage
from fleettrio.schema.work import Result, Work, Worked

RETURN_S = 2.0
BATCH_S = 0.1
_RETRY_S = 1.0
_TRANSIENT = ("store", "busy", "failed")
"""The reasons of the errors that are retried. The last is that of a failed read."""
_RESULTS_BYTES = MAX_BYTES - 64 * MAX_ROOM
_MAX_BODY = _RESULTS_BYTES // 4 * 3 - 128
_MAX_CAUSE = 16_384
_NO_REPLY = b"the handler returned no reply"

log = logging.getLogger("fleettrio.client")


class Worker:
    """Thread-safe. `on_change` is called whenever `take` or `is_over` may have a new result."""

    def __init__(
        self,
        pool: Pool,
        concurrency: int,
        prefetch: int | None,
        *,
        answer: Callable[[str, bytes], Operation[object]],
        on_failure: Callable[[str], object],
    ) -> None:
        self._pace = Pace() if prefetch is None else None
        prefetch = 1 if prefetch is None else prefetch
        if min(concurrency, prefetch) < 1 or concurrency * prefetch > MAX_ROOM:
            text = f"concurrency and prefetch must be at least 1, and their product at most {MAX_ROOM}"
            raise ValueError(f"{text}, not {concurrency} and {prefetch}")
        self.on_change: Callable[[], object] = lambda: None
        self.is_over = False
        """Whether no slot will get another message."""
        self._pool = pool.dedicated()
        self._answer = answer
        self._on_failure = on_failure
        self._slots, self._room = concurrency, concurrency * prefetch
        self._lock = threading.Lock()
        self._held: set[str] = set()
        """The ids of the messages that are fetched, running, or have a result."""
        self._fetched: collections.deque[tuple[InboxMessage, float]] = collections.deque()
        self._running: dict[int, float] = {}
        """The slots that have a message, and since when."""
        self._results: list[Result] = []
        self._returned: list[str] = []
        """Like the results, these are kept until the daemon has confirmed them."""
        self._alone = ""
        """The id of the message that runs alone, until its result is stored."""
        self._finished_at: collections.deque[float] = collections.deque(maxlen=MAX_ROOM)
        self._channel: Channel | None = None
        self._announced = 0
        """The room that the daemon knows."""
        self._unleased = 0
        """How many of the held messages the daemon may offer again, because their connection was lost."""
        self._is_stopping = self._is_woken = False
        self._woken, self._waker = socket.socketpair()
        self._woken.setblocking(False)
        self._waker.setblocking(False)

    # --- for the slots

    def take(self, slot: int) -> InboxMessage | None:
        """Return the next message to handle, if one may start now. Call `finish` or `leave` afterwards."""
        with self._lock:
            if self._is_stopping or not self._fetched or self._alone:
                return None
            message = self._fetched[0][0]
            if message.repeat:
                if len(self._held) > len(self._fetched):
                    return None
                self._alone = message.msg_id
            self._fetched.popleft()
            self._running[slot] = time.monotonic()
            return message

    def finish(self, slot: int, message: InboxMessage, result: Result) -> Operation[None]:
        """Record the result from `handling`."""
        self._pool.check_process()
        if message.kind == "ASK":
            try:
                yield from self._answer(message.msg_id, b"error: " + result.body if result.failed else result.body)
            except ClientError as problem:  # for example, the asker has stopped waiting
                log.warning("cannot answer: %s", problem)
        with self._lock:
            now = time.monotonic()
            began = self._running.pop(slot)
            self._finished_at.append(now)
            self._results.append(result)
            if self._pace:
                self._pace.record(now - began)
                if self._fetched and not (self._alone or self._fetched[0][0].repeat):
                    return
        self._wake()

    def leave(self, slot: int) -> None:
        """End a slot, which stops the worker. A message whose handler was interrupted is delivered again."""
        with self._lock:
            self._running.pop(slot, None)
        self.stop()

    def stop(self) -> None:
        """Start no more messages. This takes no lock, so a signal handler can call it."""
        self._is_stopping, self._is_woken = True, False
        self._wake()

    def _wake(self) -> None:
        if not self._is_woken:
            self._is_woken = True
            with contextlib.suppress(OSError):
                self._waker.send(b"\0")

    # --- for the loop

    def exchange(self) -> Operation[None]:
        """Talk to the daemon until the worker has stopped and its results are stored, or the client is closed."""
        down_since = 0.0
        try:
            while not self._is_done() or self._fetched or self._returned:
                try:
                    yield from self._pool.run(Use.INBOX, self._step, time.monotonic() + _RETRY_S)
                    down_since = 0.0
                except (DaemonMissing, ConnectionLost, CallFailed) as problem:
                    if isinstance(problem, CallFailed) and problem.reason not in _TRANSIENT:
                        raise
                    if not down_since:
                        down_since = time.monotonic()
                        log.warning("the worker is waiting for the daemon: %s", problem)
                    if self._is_done():
                        return
                    is_overdue = time.monotonic() > down_since + self._pool.reconnect_s
                    if self._is_stopping and not self._running and is_overdue:
                        raise
                    self._clear_wake()
                    yield Ready(self._woken, False, _RETRY_S)
        except ClientClosed:
            return
        finally:
            self._is_stopping = self.is_over = True
            self._pool.discard()
            self.on_change()

    def close(self) -> None:
        self._pool.discard()
        self._woken.close()
        self._waker.close()

    def _is_done(self) -> bool:
        return self._is_stopping and not (self._running or self._results)

    def _clear_wake(self) -> None:
        with contextlib.suppress(BlockingIOError):
            self._woken.recv(4_096)
        self._is_woken = False

    def _step(self, channel: Channel) -> Operation[None]:
        """Make one call, or wait until one is needed."""
        self._clear_wake()
        is_new = channel is not self._channel
        with self._lock:
            if is_new:
                self._unleased, self._returned = len(self._fetched) + len(self._running), []
            request = self._request(time.monotonic())
        if not (request.results or request.returned or request.limit or is_new or request.room != self._announced):
            yield from channel.idle(self._woken, request.wait_s if not self._is_done() else 0.0)
            return
        worked: Worked = yield from channel.call("work", request, woken_by=self._woken if request.wait_s else None)
        self._channel, self._announced = channel, request.room
        with self._lock:
            self._record(request, worked.messages, time.monotonic())
        self.on_change()
        for line in worked.warnings:
            log.warning("%s", line)
        for line in worked.failed:
            self._on_failure(line)

    def _request(self, now: float) -> Work:
        free = 0 if self._is_stopping else self._slots - len(self._running)
        return_s = BATCH_S if self._pace else RETURN_S
        due = self._fetched[0][1] + return_s if len(self._fetched) > free else now + MAX_POLL_S
        surplus = len(self._fetched) - free if self._is_stopping or due <= now else 0
        self._returned += [self._fetched.pop()[0].msg_id for _ in range(surplus)]
        returned = self._returned[:MAX_ROOM]
        self._held.difference_update(returned)
        if self._pace:
            due = min(due, self._adapt(self._pace, now))
        wanted = self._capacity(now) - len(self._running) - len(self._fetched)
        limit = 0 if self._is_stopping or returned else min(MAX_FETCH, max(0, wanted) + self._unleased)
        results = self._next_results()
        is_awaited = bool(results) and (bool(self._fetched) or len(results) < len(self._results))
        wait_s = 0.0 if is_awaited or returned else max(0.0, due - now)
        room = 0 if self._is_stopping else self._room
        return Work(room=room, results=results, returned=returned, limit=limit, wait_s=wait_s)

    def _adapt(self, pace: Pace, now: float) -> float:
        """Set the room, and return when to look for a slow task."""
        began = min(self._running.values(), default=now)
        pace.update(now - began)
        self._room = min(MAX_ROOM, self._slots * pace.prefetch)
        if self._fetched:
            return now + BATCH_S
        return began + AHEAD_S if self._running and pace.prefetch > 1 else math.inf

    def _capacity(self, now: float) -> int:
        """Return how many unfinished messages the worker may have after its next fetch."""
        if self._pace:
            has_free_slot = len(self._running) + len(self._fetched) < self._slots
            return min(self._room, self._slots * self._pace.fetch) if has_free_slot else 0
        while self._finished_at and self._finished_at[0] < now - AHEAD_S:
            self._finished_at.popleft()
        return min(self._room, self._slots + len(self._finished_at))

    def _next_results(self) -> list[Result]:
        """Return the oldest results that fit in one request."""
        size = 0
        for count, result in enumerate(self._results[:MAX_ROOM]):
            if (size := size + len(result.body) * 4 // 3 + 96) > _RESULTS_BYTES:
                return self._results[:count]
        return self._results[:MAX_ROOM]

    def _record(self, request: Work, messages: list[InboxMessage], now: float) -> None:
        del self._results[: len(request.results)], self._returned[: len(request.returned)]
        self._held.difference_update(result.re for result in request.results)
        if self._alone not in self._held:
            self._alone = ""
        if request.limit:
            self._unleased = max(0, self._unleased - len(messages)) if len(messages) == request.limit else 0
        for message in messages:
            if message.msg_id not in self._held:
                self._held.add(message.msg_id)
                if message.re and not message.wants_reply:
                    self._results.append(Result(message.msg_id))
                else:
                    self._fetched.append((message, now))


@contextlib.contextmanager
def handling(message: InboxMessage) -> Iterator[Result]:
    """Yield the result of a message, for the handler's call to complete. An exception becomes its failure.

    So does `sys.exit`, except in a signal handler or a forked child, where it concerns the process and not the task.
    """
    result = Result(message.msg_id)
    pid = os.getpid()
    try:
        yield result
    except SystemExit as problem:
        if os.getpid() != pid or _is_from_signal_handler(problem):
            raise
        _fail(message, result, problem)
    except Exception as problem:  # noqa: BLE001 - it is logged and reported
        _fail(message, result, problem)
    if not result.body or result.body.isspace():
        result.body = _NO_REPLY
        result.failed = True


def _fail(message: InboxMessage, result: Result, problem: BaseException) -> None:
    log.error("message %s from %s failed", message.short, message.sender, exc_info=problem)
    text = _describe(problem)
    cause = text if len(text) <= 2 * _MAX_CAUSE else f"{text[:_MAX_CAUSE]} […] {text[-_MAX_CAUSE:]}"
    result.body = cause.encode("utf-8", "replace")
    result.failed = True


def _is_from_signal_handler(problem: BaseException) -> bool:
    handlers = map(signal.getsignal, signal.valid_signals())
    functions = (handler.func if isinstance(handler, functools.partial) else handler for handler in handlers)
    codes = {getattr(function, "__code__", None) for function in functions}
    return any(frame.f_code in codes for frame, _ in traceback.walk_tb(problem.__traceback__))


def _describe(problem: BaseException) -> str:
    """Return the type and text of an exception, or of each one in a group."""
    if isinstance(problem, BaseExceptionGroup):
        return "; ".join(map(_describe, problem.exceptions))
    with contextlib.suppress(Exception):  # its `__str__` may fail
        return f"{type(problem).__name__}: {problem}".removesuffix(": ")
    return type(problem).__name__


def reply_body(message: InboxMessage, value: object) -> bytes:
    """Return the reply for what a handler returned."""
    if value is None or not (message.wants_reply or message.kind == "ASK"):
        return b""
    body = value.encode() if isinstance(value, str) else value
    if not isinstance(body, bytes):
        raise TypeError(f"the handler must return str or bytes, not {type(value).__name__}")
    if len(body) > _MAX_BODY:
        raise ValueError(f"the handler's reply of {len(body)} bytes is too large; attach it as a file")
    return body


@contextlib.contextmanager
def stopped_by_sigterm(worker: Worker) -> Iterator[None]:
    """In the main thread, make SIGTERM stop the worker. A handler that the program has installed is called too."""
    before, pid = signal.getsignal(signal.SIGTERM), os.getpid()
    if threading.current_thread() is not threading.main_thread() or before is None:
        yield
        return

    def on_signal(number: int, frame: FrameType | None) -> None:
        if os.getpid() != pid:  # a child that the handler has forked
            signal.signal(number, before)
            signal.raise_signal(number)
            return
        worker.stop()
        if callable(before):
            before(number, frame)

    signal.signal(signal.SIGTERM, on_signal)
    try:
        yield
    finally:
        if signal.getsignal(signal.SIGTERM) is on_signal:
            signal.signal(signal.SIGTERM, before)
