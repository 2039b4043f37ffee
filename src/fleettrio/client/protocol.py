"""The client side of the local socket's JSON-RPC protocol, shared by all clients."""

from __future__ import annotations

import contextlib
import errno
import pathlib
import socket
from typing import Any

import msgspec

from fleettrio.client.errors import STATUS_HINT, CallFailed, ConnectionLost, DaemonMissing, SocketDenied, error_type
from fleettrio.errors import USAGE
from fleettrio.locations import SocketAddress
from fleettrio.schema import METHODS

__all__ = ("CALL_TIMEOUT_S", "CHUNK", "REQUEST_LIMIT", "Codec", "open_socket", "timeout_error")

REQUEST_LIMIT = 2 * 1024 * 1024
"""Maximum size in bytes of a request line that the daemon accepts."""
_RESPONSE_LIMIT = 128 * 1024 * 1024
CHUNK = 256 * 1024
CALL_TIMEOUT_S = 75.0
"""The default call timeout. The socket API limits long polls to 50 seconds."""


class _Request(msgspec.Struct):
    id: int
    method: str
    params: msgspec.Struct
    jsonrpc: str = "2.0"


class _ErrorData(msgspec.Struct):
    reason: str = ""
    hint: str = ""
    exit: int = 3
    retry_ms: int = 0


class _Error(msgspec.Struct):
    message: str
    data: _ErrorData = msgspec.field(default_factory=_ErrorData)


class _Response(msgspec.Struct):
    id: int | str | None = None
    result: msgspec.Raw = msgspec.Raw()
    error: _Error | None = None


class Codec:
    """Encodes the requests of one connection and decodes the response to the latest. Does no I/O."""

    def __init__(self) -> None:
        self.pending = ""
        """The method of the latest request, until its response has been decoded."""
        self._last_id = 0
        self._buffer = bytearray()
        self._searched = 0

    def request(self, method: str, params: msgspec.Struct) -> bytes:
        """Return the line to send. Raise `CallFailed` if it is too large."""
        line = msgspec.json.encode(_Request(self._last_id + 1, method, params)) + b"\n"
        if len(line) > REQUEST_LIMIT:
            raise CallFailed(
                f"the request is too large: {len(line)} bytes (maximum {REQUEST_LIMIT})",
                hint="send a smaller body or a file path",
                reason="too-large",
                exit_code=USAGE,
            )
        self._last_id += 1
        self.pending = method
        return line

    def feed(self, data: bytes) -> None:
        self._buffer += data

    def result(self) -> Any:
        """Return the result of the latest request, or None if more data is needed.

        Raise `CallFailed` for an error response and `ConnectionLost` for an invalid one.
        """
        while (line := self._next_line()) is not None:
            try:
                response = msgspec.json.decode(line, type=_Response)
            except msgspec.DecodeError as problem:
                raise ConnectionLost(f"invalid response from the daemon: {problem}", hint=STATUS_HINT) from None
            # An error without an id concerns the connection itself, such as too many clients or an unparsable line.
            if response.id == self._last_id or (response.id is None and response.error is not None):
                method, self.pending = self.pending, ""
                return _decode(response, method)
        return None

    def _next_line(self) -> bytearray | None:
        end = self._buffer.find(b"\n", self._searched)
        if end < 0:
            self._searched = len(self._buffer)
            if self._searched > _RESPONSE_LIMIT:
                raise ConnectionLost(f"the daemon's response to {self.pending} is too large", hint=STATUS_HINT)
            return None
        line, self._searched = self._buffer[:end], 0
        del self._buffer[: end + 1]
        return line


def _decode(response: _Response, method: str) -> Any:
    if (error := response.error) is not None:
        data = error.data
        raise error_type(data.reason)(
            error.message, hint=data.hint, reason=data.reason, exit_code=data.exit, retry_ms=data.retry_ms
        )
    try:
        return msgspec.json.decode(response.result, type=METHODS[method][1])
    except msgspec.DecodeError as problem:
        raise ConnectionLost(
            f"unexpected response to {method} from the daemon: {problem}",
            hint="the daemon may be a different version; run `fleettrio restart`",
        ) from None


def open_socket(path: pathlib.Path) -> socket.socket:
    """Connect to the daemon's socket. Raise `DaemonMissing` or `SocketDenied` if that fails."""
    try:
        with contextlib.ExitStack() as on_error:
            connection = on_error.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
            connection.settimeout(5.0)
            with SocketAddress(path) as address:
                connection.connect(address)
            on_error.pop_all()
    except OSError as problem:
        if problem.errno == errno.EPERM:
            raise SocketDenied(
                f"a sandbox blocks access to the daemon's socket {path} ({problem.strerror}); nothing was sent",
                hint="use the MCP tools (fleet_reply, fleet_send, fleet_read), or ask the user to allow this command",
            ) from None
        raise DaemonMissing(
            "the fleettrio daemon is not running"
            if isinstance(problem, FileNotFoundError | ConnectionRefusedError)
            else f"cannot reach the daemon: {problem}",
            hint=f"check the permissions of {path}"
            if problem.errno == errno.EACCES
            else "start it with `fleettrio up`",
        ) from None
    return connection


def timeout_error(method: str, limit_s: float) -> ConnectionLost:
    return ConnectionLost(f"the daemon did not respond to {method} within {limit_s:.0f} s", hint="fleettrio doctor")
