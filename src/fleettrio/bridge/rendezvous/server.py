"""Serve the rendezvous with Uvicorn, bounding the time and data that a connection can consume."""

from __future__ import annotations

import socket
import ssl
from pathlib import Path
from typing import Any

import uvicorn
from starlette.types import ASGIApp
from uvicorn.protocols.http.h11_impl import H11Protocol

from fleettrio.bridge.rendezvous.protocol import MAX_BODY_BYTES, PROGRESS_BYTES, TIMEOUT_S
from fleettrio.errors import FleetTrioError

__all__ = ("listen", "load_certificate", "serve")

_MAX_CONNECTIONS = 512
_KEEP_ALIVE_S = 15
"""Longer than clients keep an idle connection, so that they do not reuse one that is being closed."""


def listen(host: str, port: int) -> socket.socket:
    """Open the listening socket, or raise `FleetTrioError`."""
    try:
        listener = socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    except OSError as error:
        hint = "choose another address with --listen"
        raise FleetTrioError(f"cannot listen on {host}, port {port}: {error.strerror}", hint=hint) from error
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # connections inherit it
    return listener


def load_certificate(certificate: Path, key: Path) -> ssl.SSLContext:
    """Return the server's TLS context, or raise `FleetTrioError`."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    try:
        context.load_cert_chain(certificate, key, password="")
    except OSError as error:
        hint = "pass a PEM certificate chain and its unencrypted private key"
        raise FleetTrioError(f"cannot load {certificate} and {key}: {error.strerror}", hint=hint) from error
    return context


def serve(app: ASGIApp, listener: socket.socket, tls: ssl.SSLContext | None) -> None:
    """Serve until SIGINT or SIGTERM, which is raised again after the shutdown."""
    config = uvicorn.Config(
        app,
        http=_BoundedConnection,
        ws="none",
        lifespan="off",
        ssl_context_factory=None if tls is None else lambda _config, _default: tls,
        access_log=False,  # paths contain the secret prefix
        log_level="error",  # any client can cause warnings
        proxy_headers=False,
        server_header=False,
        limit_concurrency=_MAX_CONNECTIONS,
        timeout_keep_alive=_KEEP_ALIVE_S,
    )
    uvicorn.Server(config).run([listener])


class _BoundedConnection(H11Protocol):
    """Drops clients that stall or never stop sending. Uvicorn itself only limits the idle time between requests."""

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        self._received = 0
        self._timeout = self.loop.call_later(TIMEOUT_S, transport.abort)

    def connection_lost(self, exc: Exception | None) -> None:
        self._timeout.cancel()
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        before, self._received = self._received, self._received + len(data)
        if self._received > 2 * MAX_BODY_BYTES:  # the margin lets a client finish its request and read the 413
            self.transport.abort()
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

    def shutdown(self) -> None:
        """Close at once. Every request is safe to repeat, so no client is worth waiting for."""
        self.transport.abort()

    def _restart_timeout(self) -> None:
        self._timeout.cancel()
        self._timeout = self.loop.call_later(TIMEOUT_S, self.transport.abort)
