"""The rendezvous server's certificate, and its limits on the number of connections and on what each can consume."""

import asyncio
import ssl
from asyncio.sslproto import SSLProtocol
from pathlib import Path
from typing import Any

from fleettrio._util.httpserver import MAX_CONNECTIONS, HttpConnection
from fleettrio.bridge.rendezvous.protocol import MAX_BODY_BYTES, PROGRESS_BYTES, TIMEOUT_S
from fleettrio.errors import FleetTrioError

BUFFER_BYTES = 32 * 1024
"""The size of a connection's buffers. With asyncio's defaults, each connection could hold more than 1 MiB."""


def load_certificate(certificate: Path, key: Path) -> ssl.SSLContext:
    """Return the server's TLS context, or raise `FleetTrioError`."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    try:
        context.load_cert_chain(certificate, key, password="")
    except OSError as error:
        hint = "pass a PEM certificate chain and its unencrypted private key"
        raise FleetTrioError(f"cannot load {certificate} and {key}: {error.strerror}", hint=hint) from error
    return context


def bounded_connections(tls: ssl.SSLContext | None) -> type[asyncio.Protocol]:
    """Return the protocol for accepted sockets. It starts TLS itself, so that unfinished handshakes count too."""
    connections: set[_Connection] = set()

    class Accepted(asyncio.Protocol):
        def __init__(self, **options: Any) -> None:
            self._options = options

        def connection_made(self, transport: Any) -> None:
            _make_room(connections)
            connections.add(http := _Connection(transport, **self._options))
            transport.set_write_buffer_limits(BUFFER_BYTES)
            protocol = _Tls(http.loop, http, tls, None, server_side=True) if tls else http  # type: ignore[arg-type]
            transport.set_protocol(protocol)
            protocol.connection_made(transport)

    return Accepted


def _make_room(connections: set[_Connection]) -> None:
    """Close the connections that have been idle longest, until one more stays below the limit that causes a 503."""
    connections -= {each for each in connections if each.is_closed}
    if (excess := len(connections) + 2 - MAX_CONNECTIONS) > 0:
        for each in sorted((each for each in connections if each.is_idle), key=lambda each: each.drops_at)[:excess]:
            each.drop()
            connections.remove(each)


class _Tls(SSLProtocol):
    max_size = BUFFER_BYTES


class _Connection(HttpConnection):
    """Drops clients that stall or never stop sending. Uvicorn itself only limits the idle time between requests."""

    def __init__(self, tcp: asyncio.Transport, **options: Any) -> None:
        super().__init__(**options)
        self._tcp = tcp
        self._received = 0
        self._timeout = self.loop.call_later(TIMEOUT_S, tcp.abort)

    @property
    def drops_at(self) -> float:
        return self._timeout.when()

    @property
    def is_idle(self) -> bool:
        return getattr(self.cycle, "response_complete", True)  # `cycle` is None before the first request

    @property
    def is_closed(self) -> bool:
        return self._tcp.is_closing() and not self._tcp.get_write_buffer_size()

    def drop(self) -> None:
        self._timeout.cancel()
        self._tcp.abort()

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        transport.set_write_buffer_limits(BUFFER_BYTES)
        if transport is not self._tcp:
            transport.set_read_buffer_limits(BUFFER_BYTES)

    def connection_lost(self, exc: Exception | None) -> None:
        self._timeout.cancel()
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        before, self._received = self._received, self._received + len(data)
        if self._received > 2 * MAX_BODY_BYTES:  # the margin lets a client finish its request and read the 413
            self.drop()
            return
        if not before or before // PROGRESS_BYTES != self._received // PROGRESS_BYTES:
            self._restart_timeout()
        super().data_received(data)

    def resume_writing(self) -> None:
        self._restart_timeout()
        super().resume_writing()

    def on_response_complete(self) -> None:
        self._received = 0
        self._restart_timeout()
        super().on_response_complete()

    def _restart_timeout(self) -> None:
        self._timeout.cancel()
        self._timeout = self.loop.call_later(TIMEOUT_S, self._tcp.abort)
