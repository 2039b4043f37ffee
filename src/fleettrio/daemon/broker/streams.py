"""The TCP or TLS streams of one connection, with the fast path inserted between the socket and aiormq."""

import asyncio
import contextlib
import fcntl
import socket
import ssl
import sys
import termios
from collections.abc import Callable
from typing import Any

import trio
from aiormq.connection import TransportFactory

from fleettrio._util.locations import SocketAddress
from fleettrio._util.tcp import ATTEMPT_DELAY_S
from fleettrio.daemon.broker.fast_path import FastPath
from fleettrio.ids import Seconds

ABORT_S = 0.3
"""Seconds to wait for an unresponsive peer after its transport is aborted."""
_PROGRESS_BYTES = 4096
_BYTES_ACKED = slice(120, 128)
"""The position of `tcpi_bytes_acked` in Linux's `struct tcp_info`."""


class _Reader(asyncio.StreamReader):
    """A reader that records when data last arrived and passes the data through the fast path first."""

    def __init__(
        self, fast_path: FastPath | None, on_data: Callable[[], None], loop: asyncio.AbstractEventLoop
    ) -> None:
        super().__init__(loop=loop)
        self._fast_path = fast_path
        self._on_data = on_data
        self.last_received = Seconds(0.0)
        self.last_progress = Seconds(0.0)
        """When another `_PROGRESS_BYTES` had last arrived. Heartbeats alone hardly advance it."""
        self._since_progress = 0
        self.greeting = b""
        """The first two bytes received, which identify the peer's protocol."""

    def feed_data(self, data: Any) -> None:
        if len(self.greeting) < 2:
            self.greeting = (self.greeting + data)[:2]
        self.last_received = Seconds(trio.current_time())
        self._since_progress += len(data)
        if self._since_progress >= _PROGRESS_BYTES:
            self.last_progress, self._since_progress = self.last_received, 0
        self._on_data()
        if self._fast_path is not None:
            data = self._fast_path.receive_data(data)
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

    def close(self) -> None:
        """Close the transport unless it is closing already, as it is once the peer has disconnected.

        Closing a TLS transport again detaches it, after which `write` fails.
        """
        if not self.is_closing():
            super().close()


class _UnixSocket(socket.socket):
    """A connection to an ssh link, which reads no faster than it sends. No kernel counts that, so this socket does."""

    def __init__(self, path: str) -> None:
        super().__init__(socket.AF_UNIX)
        self._written = self._refused = self._read = 0
        try:
            self.setblocking(False)
            with SocketAddress(path) as address:
                self.connect(address)  # a Unix socket connects or fails at once
        except OSError:
            self.close()
            raise

    def send(self, data: Any, *flags: int) -> int:
        self._refused = len(data)
        return self._count(super().send(data, *flags))

    def sendmsg(self, buffers: Any, *rest: Any) -> int:
        buffers = list(buffers)
        self._refused = sum(map(len, buffers))
        return self._count(super().sendmsg(buffers, *rest))

    def _count(self, size: int) -> int:
        self._written, self._refused = self._written + size, self._refused - size
        return size

    def byte_counts(self) -> tuple[int, int]:
        """Return about how many bytes the link has read, and how many wait. macOS buffers only 8 KiB, uncounted."""
        queued = _queued_bytes(self) if sys.platform == "linux" else 0
        self._read = max(self._read, self._written - queued)  # `queued` includes the kernel's overhead
        return self._read, queued + self._refused


def _queued_bytes(sock: socket.socket) -> int:
    return int.from_bytes(fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, bytes(4)), sys.byteorder)


class Streams(TransportFactory):
    """Creates the TCP or TLS transport of one connection and keeps it for direct writes and aborts."""

    def __init__(
        self, context: ssl.SSLContext | None, fast_path: FastPath | None, on_data: Callable[[], None], path: str
    ) -> None:
        """If `path` is not empty, connect to that Unix socket instead of the URL's port."""
        self._path = path
        self._unix: _UnixSocket | None = None
        self._on_data = on_data
        self._context = context
        self._fast_path = fast_path
        self.reader: _Reader | None = None
        self.writer: _Writer | None = None
        self.transport: asyncio.Transport | None = None

    async def create(self, url: Any, **kwargs: Any) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        loop = asyncio.get_running_loop()
        self.reader = _Reader(self._fast_path, self._on_data, loop)
        protocol = _Protocol(self.reader, self._fast_path, loop)
        # An unresponsive peer never completes the TLS shutdown handshake.
        tls: dict[str, Any] = {"ssl": self._context, "ssl_shutdown_timeout": ABORT_S} if self._context else {}
        if self._path:
            self._unix, name = _UnixSocket(self._path), url.host if self._context else None
            self.transport, _ = await loop.create_unix_connection(
                lambda: protocol, sock=self._unix, server_hostname=name, **tls
            )
        else:
            self.transport, _ = await loop.create_connection(
                lambda: protocol, url.host, url.port, happy_eyeballs_delay=ATTEMPT_DELAY_S, **tls
            )
        self.writer = _Writer(self.transport, protocol, self.reader, loop)
        return self.reader, self.writer

    def greeting(self) -> bytes | None:
        """Return the first two bytes of the peer's answer, or None if it did not accept the connection."""
        return self.reader.greeting if self.reader and self.transport else None

    def write(self, data: bytes) -> None:
        """Write complete frames immediately, bypassing aiormq's write queue and unordered relative to it."""
        if self.transport is not None and not self.transport.is_closing():
            self.transport.write(data)

    def byte_counts(self) -> tuple[int, int]:
        """Return the bytes that the peer has acknowledged and those still in the kernel, or zeros if unknown."""
        sock = self.transport.get_extra_info("socket") if self.transport and not self.transport.is_closing() else None
        with contextlib.suppress(OSError):
            if sock is not None and self._unix is not None and self._unix.fileno() >= 0:
                return self._unix.byte_counts()
            if sys.platform == "linux" and sock is not None:
                acked = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _BYTES_ACKED.stop)[_BYTES_ACKED]
                return int.from_bytes(acked, sys.byteorder), _queued_bytes(sock)
        return 0, 0

    def abort(self) -> None:
        if self.transport is not None:
            self.transport.abort()
