"""Serve an ASGI application with Uvicorn on a socket that is already listening."""

import asyncio
import socket

import uvicorn
from starlette.types import ASGIApp
from uvicorn.protocols.http.h11_impl import H11Protocol

from fleettrio.errors import FleetTrioError

MAX_CONNECTIONS = 512
_KEEP_ALIVE_S = 15
"""Longer than couriers keep an idle connection, so that they do not reuse one that is being closed."""


class HttpConnection(H11Protocol):
    """An HTTP/1.1 connection that does not delay a shutdown."""

    def shutdown(self) -> None:
        """Close at once. Every request is safe to repeat, so no client is worth waiting for."""
        self.transport.abort()


def listen(host: str, port: int, *, hint: str) -> socket.socket:
    """Open the listening socket, or raise `FleetTrioError` with `hint`."""
    try:
        listener = socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    except OSError as error:
        raise FleetTrioError(f"cannot listen on {host}, port {port}: {error.strerror}", hint=hint) from error
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # connections inherit it
    return listener


def serve(app: ASGIApp, listener: socket.socket, connection: type[asyncio.Protocol] = HttpConnection) -> None:
    """Serve until SIGINT or SIGTERM, which is raised again after the shutdown."""
    config = uvicorn.Config(
        app,
        loop="asyncio",  # not uvloop, even if installed: the rendezvous relies on the transports of asyncio
        http=connection,
        ws="none",
        lifespan="off",
        access_log=False,  # paths may contain a secret
        log_level="error",  # any client can cause warnings
        proxy_headers=False,
        server_header=False,
        limit_concurrency=MAX_CONNECTIONS,
        timeout_keep_alive=_KEEP_ALIVE_S,
    )
    uvicorn.Server(config).run([listener])
