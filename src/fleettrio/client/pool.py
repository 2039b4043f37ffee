"""A client's connections to the daemon, and their replacement after a restart.

Each call has a connection to itself. Calls therefore never block one another, need no background task, and are
cancelled by closing the connection, which makes the daemon requeue what it had offered and withdraw an open question.

Invariants:
1. The number of connections is bounded for each `Use`, so long polls cannot starve other calls.
2. Closing a connection requeues every unacknowledged message that was fetched through it. Inbox connections are
   therefore separate, and one that is interrupted while it holds messages stays open: the next poll resumes its call.
3. Clean-up never blocks.
4. A pool belongs to one process. A forked child uses neither its connections nor its locks, which may be held for ever.
"""

import contextlib
import enum
import math
import os
import pathlib
import socket
import threading
import time
import weakref
from collections.abc import Callable
from typing import Any

import msgspec

from fleettrio import __version__
from fleettrio.client.effects import Acquire, Offload, Operation, Ready, Semaphore, Sleep, run
from fleettrio.client.errors import (
    STATUS_HINT,
    CallFailed,
    ClientClosed,
    ClientError,
    ConnectionLost,
    DaemonEnded,
    DaemonMissing,
    NoIdentity,
)
from fleettrio.client.forks import close_in_children
from fleettrio.client.link import CALL_TIMEOUT_S, CHUNK, open_socket, timeout_error
from fleettrio.client.outdated import check_daemon
from fleettrio.client.protocol import Codec
from fleettrio.errors import FAILED
from fleettrio.schema import Empty, Hello, Welcome
from fleettrio.schema.messages import Ack

_LEASE_S = 120.0
"""The duration of the daemon's lease on a fetched message."""
_MAX_IDLE = 4
_RETRY_S = 0.05
_STABLE_S = 15.0
"""A connection that fails after this long starts a new outage, with its own time limit."""
_BROKER_S = 10.0
"""The time limit for a restarted daemon to reach its broker. Until it does, sends to other hosts fail."""
_DRAIN_S = 5.0


class Use(enum.Enum):
    """The purpose of a connection. The value is the maximum number in use at once."""

    CALL = 8
    WAIT = 48
    INBOX = 4
    FILES = 3


class NoChannel(Exception):
    """The deadline passed while all connections for one use were busy."""


class Channel:
    """One non-blocking connection."""

    def __init__(self, path: pathlib.Path) -> None:
        self._socket = open_socket(path, socket.socket)
        self._socket.setblocking(False)
        self._codec = Codec()
        self.leases: dict[str, float] = {}
        """The ids of the unacknowledged messages that were fetched here, and when each lease ends."""
        self.is_spent = False
        """Whether the connection must not be used again."""
        close_in_children(self)

    @property
    def pending(self) -> str:
        """The method whose response has not been read, if any."""
        return self._codec.pending

    def call(self, method: str, params: msgspec.Struct, woken_by: socket.socket | None = None) -> Operation[Any]:
        """Call a method. Raise `DaemonMissing` if the connection closed before the request was written.

        Once `woken_by` is readable, the daemon is asked to stop waiting.
        """
        unsent = memoryview(self._codec.request(method, params))
        was_spent, self.is_spent = self.is_spent, True  # an interruption would leave a partial line
        while unsent:
            try:
                unsent = unsent[self._socket.send(unsent) :]
            except BlockingIOError:
                if not (yield Ready(self._socket, True, CALL_TIMEOUT_S)):
                    raise timeout_error(method, CALL_TIMEOUT_S) from None
            except OSError:
                self._receive()
                self._codec.result()  # raises the error with which the daemon rejected the connection, if any
                raise DaemonMissing("the fleettrio daemon has stopped", hint=STATUS_HINT) from None
        self.is_spent = was_spent
        if woken_by and not (yield Ready(self._socket, False, CALL_TIMEOUT_S, woken_by)):
            self.notify("wake", Empty())
        if (result := (yield from self.resume(CALL_TIMEOUT_S))) is None:
            raise timeout_error(method, CALL_TIMEOUT_S)
        return result

    def resume(self, limit_s: float) -> Operation[Any]:
        """Wait for the result of the pending call. Return None if no data arrives for `limit_s`."""
        while (result := self._codec.result()) is None:
            if not (yield Ready(self._socket, False, limit_s)):
                break
            if not self._receive():
                raise DaemonEnded(f"the daemon stopped during a request ({self.pending})", hint=STATUS_HINT)
        return result

    def post_ack(self, msg_id: str) -> None:
        """Acknowledge a message without waiting, so that a cancellation cannot separate this from returning it."""
        self._post(self._codec.request("ack", Ack([msg_id], background=True)))

    def notify(self, method: str, params: msgspec.Struct) -> None:
        """Send a short request that gets no response, without blocking. The connection is spent if that fails."""
        self._post(self._codec.notification(method, params))

    def idle(self, woken_by: socket.socket, limit_s: float) -> Operation[None]:
        """Wait until `woken_by` is readable, the daemon closes the connection, or `limit_s` has passed."""
        if (yield Ready(self._socket, False, limit_s, woken_by)):
            self._receive()

    def _post(self, line: bytes) -> None:
        try:
            self.is_spent |= self._socket.send(line) < len(line)
        except OSError:
            self.is_spent = True

    def is_usable(self) -> bool:
        """Read what has arrived on an idle connection, and return whether it is still open."""
        if self._receive() and self.pending == "ack":
            with contextlib.suppress(ClientError):  # the message is then delivered again
                self._codec.result()
        return not self.is_spent

    def interrupt(self) -> None:
        """Disconnect, waking the thread or task that is using the connection."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def close_socket(self) -> None:
        self._socket.close()

    def _receive(self) -> bool:
        """Buffer the available data. Return false at the end of the stream."""
        try:
            chunk = self._socket.recv(CHUNK)
        except BlockingIOError:
            return True
        except OSError:
            chunk = b""
        self._codec.feed(chunk)
        self.is_spent |= not chunk
        return bool(chunk)


class Pool:
    """Lends connections to operations. Thread-safe."""

    def __init__(
        self, path: pathlib.Path, token: str, reconnect_s: float, semaphore: Callable[[int], Semaphore]
    ) -> None:
        self.welcome: Welcome
        """The daemon's latest response to `hello`."""
        self.is_closed = False
        self._path = path
        self._token = token
        self.reconnect_s = reconnect_s
        self._semaphore = semaphore
        self._pid = os.getpid()
        self._slots = {use: semaphore(use.value) for use in Use}
        self._lock = threading.RLock()
        self._idle: list[Channel] = []
        self._idle_inbox: list[Channel] = []
        self._busy: set[Channel] = set()
        self._dedicated: weakref.WeakSet[Pool] = weakref.WeakSet()
        self._daemon_pid: int | None = None
        """The daemon that has had time to reach its broker: None at first, and 0 after a lost connection."""

    def for_child(self, semaphore: Callable[[int], Semaphore] | None = None) -> Pool:
        """Return a pool with the same settings and no connections yet, such as a forked process needs."""
        pool = Pool(self._path, self._token, self.reconnect_s, semaphore or self._semaphore)
        pool.welcome, pool.is_closed, pool._daemon_pid = self.welcome, self.is_closed, self._daemon_pid
        return pool

    def dedicated(self, semaphore: Callable[[int], Semaphore] | None = None) -> Pool:
        """Return a pool for one batch or transfer, whose connection no other call may use. It closes with this one."""
        with self._lock:
            self._dedicated.add(pool := self.for_child(semaphore))
        return pool

    def discard(self) -> None:
        """Close a pool that has posted no acknowledgement, without blocking."""
        if self._pid == os.getpid():
            next(self.close(), None)

    def check_process(self) -> None:
        """End a call that a forked child has inherited, because its result belongs to the parent."""
        if self._pid != os.getpid():
            raise ClientClosed("the call was made before this process was forked", hint="let the parent finish it")

    def open(self) -> Operation[None]:
        """Make the first connection, without waiting for a daemon to start."""
        yield from self._attempt(Use.CALL, lambda _: _nothing(), math.inf, math.inf)

    def call(self, method: str, params: msgspec.Struct) -> Operation[Any]:
        """Make a short call that is safe to repeat."""
        return (yield from self.run(Use.CALL, lambda channel: channel.call(method, params)))

    def call_once(self, method: str, params: msgspec.Struct) -> Operation[Any]:
        """Make a short call that must not be repeated once the daemon may have read it."""

        def attempt(channel: Channel) -> Operation[Any]:
            try:
                return (yield from channel.call(method, params))
            except DaemonEnded as problem:
                raise ConnectionLost(f"{problem}; it may have been carried out", hint=problem.hint) from None
            except CallFailed as problem:
                return problem

        if isinstance(result := (yield from self.run(Use.CALL, attempt)), CallFailed):
            raise result
        return result

    def call_in_background(self, method: str, params: msgspec.Struct) -> Operation[Any]:
        """Make a short call that is safe to repeat, and whose result does not count as seen by the operator."""

        def attempt(channel: Channel) -> Operation[Any]:
            try:
                yield from channel.call("hello", Hello(self._token, __version__, background=True))
                return (yield from channel.call(method, params))
            finally:
                channel.is_spent = True

        return (yield from self.run(Use.CALL, attempt))

    def run[T](
        self,
        use: Use,
        work: Callable[[Channel], Operation[T]],
        deadline: float = math.inf,
        *,
        queue_until: float = math.inf,
    ) -> Operation[T]:
        """Run `work` on a connection, and again from its start on a new one whenever the daemon restarts or is busy.

        Give up after `reconnect_s` or at the monotonic `deadline`: with `DaemonMissing` if no request can have reached
        the daemon, otherwise with `ConnectionLost`. Raise `NoChannel` if no connection is free by `queue_until`.
        """
        give_up_at, pause_s = math.inf, _RETRY_S
        lost: DaemonEnded | None = None
        while True:
            started = time.monotonic()
            try:
                return (yield from self._attempt(use, work, deadline, queue_until))
            except (DaemonMissing, DaemonEnded, CallFailed) as problem:
                if isinstance(problem, CallFailed) and problem.reason != "busy":
                    raise
                self._check_open()
                lost = problem if isinstance(problem, DaemonEnded) else lost
                now = time.monotonic()
                if give_up_at == math.inf or now - started > _STABLE_S:
                    give_up_at = now + self.reconnect_s
                if (left_s := min(give_up_at, deadline) - now) <= 0:
                    raise lost or problem from None
                if isinstance(problem, CallFailed):  # many clients may be retrying
                    pause_s = max(_RETRY_S, min(2 * pause_s, problem.retry_ms / 1000, left_s))
            yield Sleep(pause_s)

    def offload[T](self, work: Callable[[Callable[[str, msgspec.Struct], Any]], T]) -> Operation[T]:
        """Run `work`, which may block and gets a blocking `call` function, with the repetition of `run`."""

        def attempt(channel: Channel) -> Operation[T]:
            yield from ()
            return work(lambda method, params: run(channel.call(method, params)))

        results: list[T] = []
        yield Acquire(self._slots[Use.FILES], math.inf)
        pool = self.dedicated(threading.Semaphore)
        try:
            yield Offload(lambda: results.append(run(pool.run(Use.CALL, attempt))), pool.discard)
        finally:
            if self._pid == os.getpid():
                pool.discard()
                self._slots[Use.FILES].release()
        return results[0]

    def hold(self, channel: Channel, msg_id: str) -> None:
        """Note that a message was fetched through `channel` and is not yet acknowledged."""
        with self._lock:
            channel.leases.pop(msg_id, None)  # keep the leases in order of their end
            channel.leases[msg_id] = time.monotonic() + _LEASE_S

    def settle(self, msg_id: str) -> None:
        """Note that a fetched message needs its connection no longer."""
        with self._lock:
            for channel in (*self._busy, *self._idle_inbox):
                channel.leases.pop(msg_id, None)
            self._trim()

    def close(self) -> Operation[None]:
        """Close all connections, after the daemon has confirmed the posted acknowledgements."""
        with self._lock:
            self.is_closed = True
            idle, self._idle, self._idle_inbox = [*self._idle, *self._idle_inbox], [], []
            for channel in self._busy:
                channel.interrupt()
            for pool in list(self._dedicated):
                pool.discard()
        try:
            with contextlib.suppress(ClientError):
                for channel in idle:
                    if channel.pending == "ack":
                        yield from channel.resume(_DRAIN_S)
        finally:
            for channel in idle:
                channel.close_socket()

    def _attempt[T](
        self, use: Use, work: Callable[[Channel], Operation[T]], deadline: float, queue_until: float
    ) -> Operation[T]:
        if not (yield Acquire(self._slots[use], max(0.0, queue_until - time.monotonic()))):
            raise NoChannel
        idle = self._idle_inbox if use is Use.INBOX else self._idle
        try:
            channel, is_new = self._take(idle)
            try:
                if is_new:
                    yield from self._greet(channel, deadline)
                return (yield from work(channel))
            except ConnectionLost, DaemonMissing:
                channel.is_spent, self._daemon_pid = True, 0
                raise
            except GeneratorExit:
                channel.is_spent |= not channel.leases
                raise
            except BaseException as problem:  # a signal handler can raise anywhere, even between a read and its use
                channel.is_spent |= not isinstance(problem, ClientError)
                raise
            finally:
                if self._pid == os.getpid():
                    self._give_back(channel, idle)
        finally:
            if self._pid == os.getpid():
                self._slots[use].release()

    def _take(self, idle: list[Channel]) -> tuple[Channel, bool]:
        """Return a connection, and whether it is new. An interrupted poll is resumed first."""
        with self._lock:
            self._check_open()
            self._trim()
            idle.sort(key=lambda channel: channel.pending == "pull")
            while idle:
                channel = idle.pop()
                if channel.is_usable():
                    self._busy.add(channel)
                    return channel, False
                channel.close_socket()
                self._daemon_pid = 0
            channel = Channel(self._path)
            self._busy.add(channel)
            return channel, True

    def _greet(self, channel: Channel, deadline: float) -> Operation[None]:
        """Identify the caller on a new connection, and give a restarted daemon time to reach its broker."""
        channel.is_spent = True
        try:
            welcome: Welcome = yield from channel.call("hello", Hello(self._token, __version__))
            check_daemon(welcome.version)
            if not welcome.gid:
                hint = "run `fleettrio token create --name NAME` at a terminal, and set FLEETTRIO_TOKEN to the token"
                raise NoIdentity(welcome.caller_problem, hint=hint, reason="no-identity", exit_code=FAILED)
            if self._daemon_pid not in (None, welcome.pid):
                deadline = min(deadline, time.monotonic() + min(_BROKER_S, self.reconnect_s))
                pause_s = 2 * _RETRY_S
                while welcome.broker == "connecting":
                    if (left_s := deadline - time.monotonic()) <= 0:
                        break
                    yield Sleep(min(pause_s, left_s))
                    pause_s = min(1.5 * pause_s, 1.0)
                    welcome = yield from channel.call("hello", Hello(self._token, __version__))
        except DaemonEnded:
            raise DaemonMissing("the fleettrio daemon has stopped", hint=STATUS_HINT) from None
        self.welcome, self._daemon_pid = welcome, welcome.pid
        channel.is_spent = False

    def _give_back(self, channel: Channel, idle: list[Channel]) -> None:
        with self._lock:
            self._busy.remove(channel)
            if channel.is_spent or self.is_closed:
                channel.close_socket()
            else:
                idle.append(channel)
            self._trim()

    def _trim(self) -> None:
        """Close surplus connections, and interrupted polls that no longer hold a message."""
        now = time.monotonic()
        for channel in list(self._idle_inbox):
            while channel.leases and channel.leases[oldest := next(iter(channel.leases))] <= now:
                del channel.leases[oldest]
            if channel.pending and not channel.leases:
                self._idle_inbox.remove(channel)
                channel.close_socket()
        for channel in self._idle[:-_MAX_IDLE]:
            if not channel.is_usable() or not channel.pending:
                self._idle.remove(channel)
                channel.close_socket()

    def _check_open(self) -> None:
        self.check_process()
        if self.is_closed:
            raise ClientClosed("the client is closed", hint="connect again") from None


def _nothing() -> Operation[None]:
    yield from ()
