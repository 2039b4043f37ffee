"""Serve `GET /metrics` over HTTP/1.1, one request per connection.

The clients are not authenticated, so everything that they can use is bounded: the size of a request, the duration of a
connection, the number of connections and their rate. A new connection evicts the oldest one, so idle clients cannot
lock out a scraper.
"""

import contextlib
import errno
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from http import HTTPStatus

import h11
import trio

from fleettrio.config.metrics import MetricsSection
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.daemon.socket.listener import accept
from fleettrio.errors import ConfigError

MAX_REQUEST_BYTES = 16 * 1024
MAX_CONNECTIONS = 16
CONNECTION_LIMIT_S = 10.0
ACCEPT_BURST, ACCEPT_INTERVAL_S = 100, 0.1
"""After a burst, new connections wait in the kernel's backlog, so a flood leaves the CPU to message delivery."""

_CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"


@contextlib.asynccontextmanager
async def open_listeners(section: MetricsSection) -> AsyncIterator[Sequence[trio.SocketListener]]:
    """Listen on each address of `[metrics] listen`, if it is set. Raise `ConfigError` if that is not possible."""
    listeners = []
    if address := section.address():
        try:
            listeners = await trio.open_tcp_listeners(address[1], host=address[0], backlog=128)
        except OSError as error:
            hint = "set [metrics] listen to an address of this machine and a port above 1023"
            if error.errno == errno.EADDRINUSE:
                hint = "stop the program that uses the port, or set [metrics] listen to another port"
            problem = f"metrics.listen: cannot listen on {address[0]} port {address[1]}: {error.strerror}"
            raise ConfigError([problem], hint=hint) from error
    try:
        yield listeners
    finally:
        for listener in listeners:
            listener.socket.close()


class Endpoint:
    """Answers requests with the result of `scrape`. `start_soon` starts the task of a connection."""

    def __init__(self, scrape: Callable[[], Awaitable[bytes]], start_soon: Callable[..., None]) -> None:
        self._scrape = scrape
        self._start_soon = start_soon
        self._connections: list[trio.CancelScope] = []
        """Oldest first."""
        self._scraping = trio.Lock()
        """Keeps scrapes to one of the threads that the whole daemon shares."""

    async def serve(self, listener: trio.SocketListener) -> None:
        """Accept connections until cancelled."""
        due = -float("inf")
        while True:
            due = max(due, trio.current_time() - ACCEPT_BURST * ACCEPT_INTERVAL_S) + ACCEPT_INTERVAL_S
            await trio.sleep_until(due)
            stream = await accept(listener.socket)
            if len(self._connections) >= MAX_CONNECTIONS:
                self._connections.pop(0).cancel()
            self._connections.append(trio.move_on_after(CONNECTION_LIMIT_S))
            self._start_soon(self._handle, stream, self._connections[-1])

    async def _handle(self, stream: trio.SocketStream, scope: trio.CancelScope) -> None:
        with stream.socket, scope, isolated("metrics"), contextlib.suppress(trio.BrokenResourceError):
            http = h11.Connection(h11.SERVER, MAX_REQUEST_BYTES)
            status, method = await _read_request(http, stream)
            body = f"{status.phrase}. Use GET /metrics.\n".encode()
            if status is HTTPStatus.OK:
                async with self._scraping:
                    body = await self._scrape()
            headers = [("Content-Type", _CONTENT_TYPE), ("Content-Length", str(len(body))), ("Connection", "close")]
            response = h11.Response(
                status_code=status, reason=status.phrase, headers=[*headers, ("Allow", "GET, HEAD")]
            )
            await stream.send_all(http.send(response) + (b"" if method == b"HEAD" else body))
        if scope in self._connections:
            self._connections.remove(scope)


async def _read_request(http: h11.Connection, stream: trio.SocketStream) -> tuple[HTTPStatus, bytes]:
    """Read the head of a request, and return the status of its response and its method."""
    try:
        while (request := http.next_event()) is h11.NEED_DATA:
            http.receive_data(await stream.receive_some(4_096))
    except h11.RemoteProtocolError as error:
        return HTTPStatus(error.error_status_hint), b""
    if not isinstance(request, h11.Request):
        raise trio.BrokenResourceError("the client sent no request")
    if request.target.partition(b"?")[0] != b"/metrics":
        return HTTPStatus.NOT_FOUND, request.method
    return HTTPStatus.OK if request.method in (b"GET", b"HEAD") else HTTPStatus.METHOD_NOT_ALLOWED, request.method
