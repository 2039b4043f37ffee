"""Serve one client of the local socket: read its requests, run them and write the responses.

Both directions are bounded. Lines that arrive in one read are processed together, and the responses to a batch go out
in one write. Other results are written at once. `socket.listener` lists the invariants.
"""

import contextlib
import functools
import os
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import trio

from fleettrio._util.observe import COUNTERS, get_logger
from fleettrio.daemon.socket import jsonrpc
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import BadRequest, CallError, Request
from fleettrio.daemon.socket.service import BatchItem, Connection, Service
from fleettrio.errors import FAILED, USAGE, FleetTrioError, ProtocolMisuse
from fleettrio.schema import Done, Hello

CHUNK = 256 * 1024

log = get_logger("rpc")


Start = Callable[..., None]
"""`start(function, *arguments)` starts a task in the connection's nursery."""


class LineReader:
    """Splits a stream into lines of bounded length."""

    def __init__(self, stream: trio.SocketStream, limit: int) -> None:
        self._stream = stream
        self._limit = limit
        self._buffer = bytearray()
        self._offset = 0
        """Offset of the next line in the buffer."""

    def ready(self) -> bytes | None:
        """Return the next line if it is already buffered. Raises `BadRequest` if it is too long."""
        end = self._buffer.find(b"\n", self._offset)
        if end < 0:
            return None
        if end - self._offset > self._limit:
            raise jsonrpc.too_long(self._limit)
        line = bytes(memoryview(self._buffer)[self._offset : end])
        self._offset = end + 1
        return line

    async def next(self) -> bytes | None:
        """Read the next line, without its newline. At end of stream, drop any partial line and return None.

        Raises `BadRequest` if the line is too long. Cancellation loses no data.
        """
        if (line := self.ready()) is not None:
            return line
        del self._buffer[: self._offset]
        self._offset = 0
        while True:
            searched = len(self._buffer)
            if searched > self._limit:
                raise jsonrpc.too_long(self._limit)
            try:
                # Wait first: `receive_some` would try to read, and a client has rarely sent its next request yet.
                await trio.lowlevel.wait_readable(self._stream.socket)
                chunk = os.read(self._stream.socket.fileno(), CHUNK)
            except BlockingIOError:
                continue
            except OSError, trio.ClosedResourceError:
                return None
            if not chunk:
                return None
            self._buffer += chunk
            if self._buffer.find(b"\n", searched) >= 0:
                return self.ready()


class WriteQueue:
    """A FIFO queue of lines to write to a client."""

    def __init__(self, capacity: int) -> None:
        self.is_idle = False
        """Whether the writer has finished all earlier lines and waits for more."""
        self._capacity = capacity
        self._lines: list[bytes] = []
        self._has_ended = False
        self._filled = trio.Event()
        self._taken = trio.Event()

    def put(self, line: bytes) -> None:
        """Queue a line without waiting. The caller must bound the number of lines."""
        self._lines.append(line)
        self.is_idle = False
        self._filled.set()

    async def send(self, line: bytes) -> None:
        """Queue a line, waiting while the queue is full. If cancelled, the line is not queued."""
        while len(self._lines) >= self._capacity:
            await self._taken.wait()
        self.put(line)

    def end(self) -> None:
        """Signal that no more lines will be queued."""
        self._has_ended, self.is_idle = True, False
        self._filled.set()

    async def take(self) -> list[bytes]:
        """Wait for lines and return all of them. Return an empty list once the queue has ended and is drained."""
        while not self._lines and not self._has_ended:
            self._filled, self.is_idle = trio.Event(), True
            await self._filled.wait()
        lines, self._lines = self._lines, []
        self._taken.set()
        self._taken = trio.Event()
        return lines


class ConnectionHandler:
    """The read loop and write loop of one connection."""

    def __init__(self, service: Service, stream: trio.SocketStream, connection: Connection) -> None:
        self._service = service
        self._stream = stream
        self.connection = connection
        self._in = LineReader(stream, service.limits.line_bytes)
        self._out = WriteQueue(service.limits.outbox)
        self._running = 0
        self._unwritten = 0
        """Batched responses that are queued but not written. They count as running, since nothing else bounds them."""

    async def write(self, scope: trio.CancelScope) -> None:
        """Write responses until the queue ends or the client stops reading, then cancel `scope`."""
        while lines := await self._out.take():
            self._running -= self._unwritten
            self._unwritten = 0
            if not await self._write(b"".join(lines)):
                break
        scope.cancel()

    async def _write(self, data: bytes) -> bool:
        """Write `data`, without a timer or a checkpoint if it fits. Return False if the client is gone or stalled."""
        rest = memoryview(data)
        try:
            while True:
                with contextlib.suppress(BlockingIOError):
                    rest = rest[os.write(self._stream.socket.fileno(), rest) :]
                if not rest:
                    return True
                with trio.fail_after(self._service.limits.write_s):
                    await trio.lowlevel.wait_writable(self._stream.socket)
        except OSError, trio.ClosedResourceError, trio.TooSlowError:
            return False

    async def read(self, start: Start) -> bool:
        """Read and start requests until the connection ends. Return True if the client disconnected."""
        while True:
            groups: dict[str, list[tuple[Request, Any]]] = {}
            try:
                line = await self.next()
                if line is None:
                    return True
                while line is not None:
                    if line.strip() and not await self._start(line, groups, start):
                        self._out.end()
                        return False
                    line = self._in.ready()
            except BadRequest as problem:
                # The rest of the oversized line is still in the stream, so reading cannot continue.
                await self.send(jsonrpc.encode_error(None, problem.body))
                self._out.end()
                return False
            finally:
                for method, group in groups.items():
                    start(self._run_batch, method, group)

    async def next(self) -> bytes | None:
        return await self._in.next()

    async def send(self, line: bytes) -> None:
        """Queue a line. What an MCP server sends while it shuts down thus never reaches the client, which resumes."""
        await self._out.send(line)

    def _write_now(self, line: bytes) -> bytes:
        """Write what fits of `line` if nothing is ahead of it, and return the rest. The write loop handles errors."""
        if not self._out.is_idle:
            return line
        try:
            return line[os.write(self._stream.socket.fileno(), line) :]
        except OSError:
            return line

    def caller(self) -> Caller:
        connection = self.connection
        if self._service.is_token_only:
            return self._service.callers.by_token_only(connection.token)
        return self._service.callers.decide(connection.ancestors, connection.uid, connection.token)

    async def require_token(self, scope: trio.CancelScope) -> None:
        """Cancel `scope` if the client presents no valid token in time, or once its token is revoked."""
        while not scope.cancel_called:
            await trio.sleep(self._service.limits.token_s)
            if self.caller().problem:
                scope.cancel()

    async def _start(self, line: bytes, groups: dict[str, list[tuple[Request, Any]]], start: Start) -> bool:
        """Start the request in `line`, or add it to a batch in `groups`.

        Return False if the request switched the connection to another protocol, which has now finished.
        """
        try:
            request = jsonrpc.parse_request(line)
        except BadRequest as problem:
            await self.send(jsonrpc.encode_error(None, problem.body))
            return True
        if request.method in self._service.streams:
            return await self._switch_protocol(request)
        if self._running >= self._service.limits.in_flight:
            await self._refuse(request, jsonrpc.busy(f"this connection has {self._running} open requests"))
            return True
        try:
            params = jsonrpc.parse_params(request)
        except BadRequest as problem:
            await self._refuse(request, problem.body)
            return True
        self._running += 1
        if isinstance(params, Hello):  # it identifies the caller of later requests, so it must finish first
            await self._run(request, params)
            return True
        batch_handler = self._service.batch_handlers.get(request.method)
        if batch_handler is not None and batch_handler.accepts(params):
            groups.setdefault(request.method, []).append((request, params))
        else:
            start(self._run, request, params)
        return True

    async def _refuse(self, request: Request, error: jsonrpc.ErrorBody) -> None:
        if not request.is_notification:
            await self.send(jsonrpc.encode_error(request.id, error))

    async def _switch_protocol(self, request: Request) -> bool:
        """Switch the connection to another protocol for the rest of its life."""
        try:
            params = jsonrpc.parse_params(request)
        except BadRequest as problem:
            await self.send(jsonrpc.encode_error(request.id, problem.body))
            return False  # the remaining input is in the other protocol
        self.connection.token = getattr(params, "token", "")
        if self._service.is_token_only and (caller := self.caller()).problem:
            await self.send(jsonrpc.encode(request.id, jsonrpc.failure(_no_identity(caller))))
            return False
        await self.send(jsonrpc.encode(request.id, Done()))
        with log_internal_errors(request.method):
            await self._service.streams[request.method](params, self)
        return False

    async def _run(self, request: Request, params: Any) -> None:
        try:
            answer = b""
            with log_internal_errors(request.method):
                answer = jsonrpc.encode(request.id, await self._result(request.method, params))
            answer = answer or jsonrpc.encode_error(request.id, jsonrpc.internal_error(request.method))
            if not request.is_notification and (rest := self._write_now(answer)):
                await self.send(rest)
        finally:
            self._running -= 1

    async def _result(self, method: str, params: Any) -> Any:
        handler = self._service.methods.get(method, _unserved)
        if isinstance(params, Hello):
            self.connection.token, self.connection.is_background = params.token, params.background
        try:
            return await handler(params, await self._begin_call(method), self.connection)
        except ProtocolMisuse:
            raise
        except FleetTrioError as problem:
            return jsonrpc.failure(problem)

    async def _begin_call(self, method: str) -> Caller:
        """Identify the caller and run the `on_call` callback."""
        caller = self.caller()
        if caller.problem and caller.is_token_only:
            raise _no_identity(caller)
        if self._service.on_call is not None:
            await self._service.on_call(method, caller, self.connection)
        return caller

    async def _run_batch(self, method: str, group: Sequence[tuple[Request, Any]]) -> None:
        """Run a batch of requests in one task, answering each as soon as it is ready."""
        open_requests = dict(enumerate(request for request, _ in group))

        def answer(number: int, result: Any) -> None:
            request = open_requests.pop(number)
            found = jsonrpc.failure(result) if isinstance(result, FleetTrioError) else result
            line = b"" if request.is_notification else jsonrpc.encode(request.id, found)
            if line and len(group) == 1:
                line = self._write_now(line)
            if line:
                self._unwritten += 1
                self._out.put(line)
            else:
                self._running -= 1

        items = [BatchItem(params, functools.partial(answer, number)) for number, (_, params) in enumerate(group)]
        failed: Any = jsonrpc.internal_error(method)
        with log_internal_errors(method):
            try:
                await self._service.batch_handlers[method].run(items, await self._begin_call(method), self.connection)
            except ProtocolMisuse:
                raise
            except FleetTrioError as problem:
                failed = problem
        for number in list(open_requests):
            answer(number, failed)


@contextlib.contextmanager
def log_internal_errors(method: str) -> Iterator[None]:
    """Log and count unexpected exceptions from serving a client. This is the only place that suppresses them."""
    try:
        yield
    except* Exception:
        log.exception("internal error", method=method[:80])
        COUNTERS.count("internal-error", method[:80])


def _no_identity(caller: Caller) -> CallError:
    return CallError(FAILED, "no-identity", caller.problem, caller.hint)


async def _unserved(_params: Any, _caller: Caller, _connection: Connection) -> Any:
    raise CallError(USAGE, "no-such-method", "this daemon does not serve that method", "fleettrio restart")
