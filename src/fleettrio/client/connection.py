"""A blocking client for the daemon's local socket. It avoids importing Trio, so that commands start quickly."""

from __future__ import annotations

import contextlib
import pathlib
import socket
import time
from types import TracebackType
from typing import Any, Self

import msgspec

from fleettrio import __version__
from fleettrio.client.errors import STATUS_HINT, CallFailed, ConnectionLost, DaemonEnded, DaemonMissing, SocketDenied
from fleettrio.client.protocol import CALL_TIMEOUT_S, CHUNK, REQUEST_LIMIT, Codec, open_socket, timeout_error
from fleettrio.schema import Hello, Welcome

__all__ = ("REQUEST_LIMIT", "CallFailed", "Client", "ConnectionLost", "DaemonEnded", "DaemonMissing", "SocketDenied")

RECONNECT_S = 60.0
"""How long a waiting command waits for the daemon to restart."""
_RETRY_S = 0.1


class Client:
    """A connection to the daemon.

    Example::

        with Client.connect(path, token) as client:
            status = client.call("status", Empty())

    Calls are sequential. Reconnect after `ConnectionLost`, or after a `KeyboardInterrupt` during a call.
    """

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._codec = Codec()
        self._address: tuple[pathlib.Path, str]
        self.welcome: Welcome
        """The daemon's response to `hello`, which identifies the caller."""

    @classmethod
    def connect(cls, path: pathlib.Path, token: str = "") -> Client:
        """Connect and perform the `hello` handshake. Raise `DaemonMissing` if no daemon is listening."""
        client = cls(open_socket(path))
        client._address = path, token
        try:
            client.welcome = client.call("hello", Hello(token, __version__))
        except BaseException:
            client.close()
            raise
        return client

    def reconnect(self, deadline: float) -> None:
        """Connect to the restarted daemon. Raise DaemonEnded at the monotonic `deadline` or after `RECONNECT_S`."""
        self.close()
        deadline = min(deadline, time.monotonic() + RECONNECT_S)
        while time.monotonic() < deadline:
            time.sleep(_RETRY_S)
            with contextlib.suppress(DaemonMissing, DaemonEnded):
                new = Client.connect(*self._address)
                self._connection, self._codec, self.welcome = new._connection, new._codec, new.welcome
                return
        raise DaemonEnded("the daemon stopped and was not restarted in time", hint=STATUS_HINT)

    def call(self, method: str, params: msgspec.Struct, limit_s: float = CALL_TIMEOUT_S) -> Any:
        """Call a method and return its result, decoded to the type listed in `schema.METHODS`.

        Raise `CallFailed` if the daemon returns an error, or `ConnectionLost` if it does not respond within `limit_s`.
        """
        line = self._codec.request(method, params)
        if self._connection.fileno() < 0:
            raise DaemonEnded("the connection to the daemon is closed", hint=STATUS_HINT)
        self._connection.settimeout(limit_s)
        try:
            # A daemon that rejects the connection may close it mid-request. Its error response can still be read.
            with contextlib.suppress(ConnectionError):
                self._connection.sendall(line)
            while (result := self._codec.result()) is None:
                self._codec.feed(self._receive(method))
        except TimeoutError:
            raise timeout_error(method, limit_s) from None
        return result

    def close(self) -> None:
        """Close the connection. Messages that were fetched but not acknowledged will be delivered again."""
        self._connection.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, problem: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def _receive(self, method: str) -> bytes:
        try:
            chunk = self._connection.recv(CHUNK)
        except TimeoutError:
            raise
        except OSError:
            chunk = b""
        if not chunk:
            raise DaemonEnded(f"the daemon stopped during a request ({method})", hint=STATUS_HINT)
        return chunk
