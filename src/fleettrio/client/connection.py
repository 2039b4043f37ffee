"""A blocking client for the daemon's local socket. It avoids importing Trio, so that commands start quickly."""

from __future__ import annotations

import contextlib
import errno
import pathlib
import socket
import time
from types import TracebackType
from typing import Any, Self

import msgspec

from fleettrio import __version__
from fleettrio.errors import NO_DAEMON, USAGE, FleetTrioError
from fleettrio.locations import SocketAddress
from fleettrio.schema import METHODS, Hello, Welcome

__all__ = ("REQUEST_LIMIT", "CallFailed", "Client", "ConnectionLost", "DaemonEnded", "DaemonMissing", "SocketDenied")

REQUEST_LIMIT = 2 * 1024 * 1024
"""Maximum size in bytes of a request line that the daemon accepts."""
_RESPONSE_LIMIT = 128 * 1024 * 1024
_CHUNK = 256 * 1024
RECONNECT_S = 60.0
"""How long a waiting command waits for the daemon to restart."""
_RETRY_S = 0.1
_DEFAULT_TIMEOUT_S = 75.0
"""The default call timeout. The socket API limits long polls to 50 seconds."""
_STATUS_HINT = "check `fleettrio status`, and run `fleettrio up` if the daemon has stopped"


class DaemonMissing(FleetTrioError):
    """No daemon accepts connections on the socket."""

    exit_code = NO_DAEMON


class SocketDenied(FleetTrioError):
    """A sandbox blocks the socket. The daemon may well be running, so this is not a `DaemonMissing`."""

    exit_code = NO_DAEMON


class ConnectionLost(FleetTrioError):
    """The daemon disconnected or timed out during a request, which may or may not have been carried out."""

    exit_code = NO_DAEMON


class DaemonEnded(ConnectionLost):
    """The daemon closed the connection; it may be restarting."""


class CallFailed(FleetTrioError):
    """The daemon returned an error. `reason` is a machine-readable code, and `exit_code` is the CLI's exit code."""

    def __init__(self, message: str, *, hint: str, reason: str, exit_code: int, retry_ms: int = 0) -> None:
        super().__init__(message, hint=hint)
        self.reason = reason
        self.exit_code = exit_code
        self.retry_ms = retry_ms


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


class Client:
    """A connection to the daemon.

    Example::

        with Client.connect(path, token) as client:
            status = client.call("status", Empty())

    Calls are sequential. Reconnect after `ConnectionLost`, or after a `KeyboardInterrupt` during a call.
    """

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._buffer = bytearray()
        self._last_id = 0
        self._address: tuple[pathlib.Path, str]
        self.welcome: Welcome
        """The daemon's response to `hello`, which identifies the caller."""

    @classmethod
    def connect(cls, path: pathlib.Path, token: str = "") -> Client:
        """Connect and perform the `hello` handshake. Raise `DaemonMissing` if no daemon is listening."""
        client = cls(_open(path))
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
                self._connection, self._buffer, self.welcome = new._connection, new._buffer, new.welcome
                return
        raise DaemonEnded("the daemon stopped and was not restarted in time", hint=_STATUS_HINT)

    def call(self, method: str, params: msgspec.Struct, limit_s: float = _DEFAULT_TIMEOUT_S) -> Any:
        """Call a method and return its result, decoded to the type listed in `schema.METHODS`.

        Raise `CallFailed` if the daemon returns an error, or `ConnectionLost` if it does not respond within `limit_s`.
        """
        self._last_id += 1
        line = msgspec.json.encode(_Request(self._last_id, method, params)) + b"\n"
        if len(line) > REQUEST_LIMIT:
            raise CallFailed(
                f"the request is too large: {len(line)} bytes (maximum {REQUEST_LIMIT})",
                hint="send a smaller body or a file path",
                reason="too-large",
                exit_code=USAGE,
            )
        if self._connection.fileno() < 0:
            raise DaemonEnded("the connection to the daemon is closed", hint=_STATUS_HINT)
        self._connection.settimeout(limit_s)
        # A daemon that rejects the connection may close it mid-request. Its error response can still be read.
        with contextlib.suppress(ConnectionError):
            self._write(line, method, limit_s)
        response = self._read_response(method, limit_s)
        if response.error is not None:
            error = response.error
            raise CallFailed(
                error.message,
                hint=error.data.hint,
                reason=error.data.reason,
                exit_code=error.data.exit,
                retry_ms=error.data.retry_ms,
            )
        try:
            return msgspec.json.decode(response.result, type=METHODS[method][1])
        except msgspec.DecodeError as problem:
            raise ConnectionLost(
                f"unexpected response to {method} from the daemon: {problem}",
                hint="the daemon may be a different version; run `fleettrio restart`",
            ) from None

    def close(self) -> None:
        """Close the connection. Messages that were fetched but not acknowledged will be delivered again."""
        self._connection.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, problem: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def _write(self, line: bytes, method: str, limit_s: float) -> None:
        try:
            self._connection.sendall(line)
        except TimeoutError:
            raise _timeout_error(method, limit_s) from None

    def _read_response(self, method: str, limit_s: float) -> _Response:
        while True:
            line = self._read_line(method, limit_s)
            try:
                response = msgspec.json.decode(line, type=_Response)
            except msgspec.DecodeError as problem:
                raise ConnectionLost(f"invalid response from the daemon: {problem}", hint=_STATUS_HINT) from None
            # An error without an id concerns the connection itself, such as too many clients or an unparsable line.
            if response.id == self._last_id or (response.id is None and response.error is not None):
                return response

    def _read_line(self, method: str, limit_s: float) -> bytes:
        searched = 0
        while (end := self._buffer.find(b"\n", searched)) < 0:
            searched = len(self._buffer)
            if searched > _RESPONSE_LIMIT:
                raise ConnectionLost(f"the daemon's response to {method} is too large", hint=_STATUS_HINT)
            try:
                chunk = self._connection.recv(_CHUNK)
            except TimeoutError:
                raise _timeout_error(method, limit_s) from None
            except OSError:
                chunk = b""
            if not chunk:
                raise DaemonEnded(f"the daemon stopped during a request ({method})", hint=_STATUS_HINT)
            self._buffer += chunk
        line = bytes(self._buffer[:end])
        del self._buffer[: end + 1]
        return line


def _open(path: pathlib.Path) -> socket.socket:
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
            if _is_not_running(problem)
            else f"cannot reach the daemon: {problem}",
            hint=f"check the permissions of {path}"
            if problem.errno == errno.EACCES
            else "start it with `fleettrio up`",
        ) from None
    return connection


def _timeout_error(method: str, limit_s: float) -> ConnectionLost:
    return ConnectionLost(f"the daemon did not respond to {method} within {limit_s:.0f} s", hint="fleettrio doctor")


def _is_not_running(problem: OSError) -> bool:
    return isinstance(problem, FileNotFoundError | ConnectionRefusedError)
