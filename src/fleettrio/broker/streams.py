"""The TCP or TLS streams of one connection, with the fast path inserted between the socket and aiormq."""

from __future__ import annotations

import asyncio
import ssl
from typing import Any

import trio
from aiormq.connection import TransportFactory

from fleettrio.broker.fast_path import FastPath
from fleettrio.ids import Seconds

__all__ = ("ABORT_S", "Streams")

ABORT_S = 0.3
"""Seconds to wait for an unresponsive peer after its transport is aborted."""


class _Reader(asyncio.StreamReader):
    """A reader that records when data last arrived and passes the data through the fast path first."""

    def __init__(self, fast_path: FastPath | None, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop=loop)
        self._fast_path = fast_path
        self.last_received = Seconds(0.0)

    def feed_data(self, data: Any) -> None:
        self.last_received = Seconds(trio.current_time())
        if self._fast_path is not None:
            data = self._fast_path.receive_data(data, self.last_received)
        super().feed_data(data)


class _Protocol(asyncio.StreamReaderProtocol):
    """A protocol that pauses the fast path's publishing while the socket's write buffer is full."""

    def __init__(self, reader: _Reader, fast_path: FastPath | None, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(reader, loop=loop)
        self._fast_path = fast_path

    def pause_writing(self) -> None:
        super().pause_writing()
        if self._fast_path is not None:
            self._fast_path.pause_publishing("socket")

    def resume_writing(self) -> None:
        super().resume_writing()
        if self._fast_path is not None:
            self._fast_path.resume_publishing("socket")


class _Writer(asyncio.StreamWriter):
    """A writer that records whether each of aiormq's writes was exactly one frame, as expected while connecting."""

    writes_whole_frames = True

    def write(self, data: Any) -> None:
        is_frame = len(data) == 8 + int.from_bytes(data[3:7], "big") and data[-1:] == b"\xce"
        self.writes_whole_frames &= is_frame or data[:4] == b"AMQP"
        super().write(data)


class Streams(TransportFactory):
    """Creates the TCP or TLS transport of one connection and keeps it for direct writes and aborts."""

    def __init__(self, context: ssl.SSLContext | None, fast_path: FastPath | None) -> None:
        self._context = context
        self._fast_path = fast_path
        self.reader: _Reader | None = None
        self.writer: _Writer | None = None
        self.transport: asyncio.Transport | None = None

    async def create(self, url: Any, **kwargs: Any) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        loop = asyncio.get_running_loop()
        self.reader = _Reader(self._fast_path, loop)
        protocol = _Protocol(self.reader, self._fast_path, loop)
        # An unresponsive peer never completes the TLS shutdown handshake.
        tls: dict[str, Any] = {"ssl": self._context, "ssl_shutdown_timeout": ABORT_S} if self._context else {}
        self.transport, _ = await loop.create_connection(lambda: protocol, url.host, url.port, **tls)
        self.writer = _Writer(self.transport, protocol, self.reader, loop)
        return self.reader, self.writer

    def write(self, data: bytes) -> None:
        """Write complete frames immediately, bypassing aiormq's write queue and unordered relative to it."""
        if self.transport is not None and not self.transport.is_closing():
            self.transport.write(data)

    def abort(self) -> None:
        if self.transport is not None:
            self.transport.abort()
