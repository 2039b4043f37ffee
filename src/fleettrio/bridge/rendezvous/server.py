"""The rendezvous server's certificate, and its limits on the time and data that a connection can consume."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Any

from fleettrio._util.httpserver import HttpConnection
from fleettrio.bridge.rendezvous.protocol import MAX_BODY_BYTES, PROGRESS_BYTES, TIMEOUT_S
from fleettrio.errors import FleetTrioError

__all__ = ("BoundedConnection", "load_certificate")


def load_certificate(certificate: Path, key: Path) -> ssl.SSLContext:
    """Return the server's TLS context, or raise `FleetTrioError`."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    try:
        context.load_cert_chain(certificate, key, password="")
    except OSError as error:
        hint = "pass a PEM certificate chain and its unencrypted private key"
        raise FleetTrioError(f"cannot load {certificate} and {key}: {error.strerror}", hint=hint) from error
    return context


class BoundedConnection(HttpConnection):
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

    def _restart_timeout(self) -> None:
        self._timeout.cancel()
        self._timeout = self.loop.call_later(TIMEOUT_S, self.transport.abort)
