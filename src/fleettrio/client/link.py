"""The socket, line framing and blocking calls of the daemon's JSON-RPC protocol, without a JSON library.

`cli.quick` depends on this module, so it must not import anything that is slow to load.
"""

from __future__ import annotations

import _socket
import errno
import os
import time
from _thread import RLock

from fleettrio import __version__
from fleettrio._util.locations import SOCKET_VARIABLE, connect_client
from fleettrio.client.errors import STATUS_HINT, CallFailed, ConnectionLost, DaemonEnded, DaemonMissing, SocketDenied
from fleettrio.client.forks import close_in_children
from fleettrio.errors import USAGE

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import TracebackType
    from typing import Any, ClassVar, Self

    import msgspec

    from fleettrio.schema import Welcome

    Params = msgspec.Struct | dict[str, Any]

ATTACH_HINT = "attach the content as a file: `--attach FILE`, or `attach=[path]` in Python"
REQUEST_LIMIT = 2 * 1024 * 1024
"""Maximum size in bytes of a request line that the daemon accepts."""
_RESPONSE_LIMIT = 128 * 1024 * 1024
CHUNK = 256 * 1024
CALL_TIMEOUT_S = 75.0
"""The default call timeout. The socket API limits long polls to 50 seconds."""
RECONNECT_S = 60.0
"""How long a waiting command waits for the daemon to restart."""
_RETRY_S = 0.1
_CONNECT_S = 5.0


class BaseCodec:
    """Encodes the requests of one connection and decodes the response to the latest. Does no I/O.

    A subclass supplies the JSON encoder and decoder.
    """

    def __init__(self) -> None:
        self.pending = ""
        """The method of the latest request, until its response has been decoded."""
        self.last_id = 0
        self._buffer = bytearray()
        self._searched = 0

    def request(self, method: str, params: Params) -> bytes:
        """Return the line to send. Raise `CallFailed` if it is too large."""
        line = self._encode({"id": self.last_id + 1, "method": method, "params": params, "jsonrpc": "2.0"}) + b"\n"
        if len(line) > REQUEST_LIMIT:
            raise CallFailed(
                f"the request is too large: {len(line)} bytes (maximum {REQUEST_LIMIT})",
                hint=ATTACH_HINT if method in ("send", "reply") else "send a smaller body",
                reason="too-large",
                exit_code=USAGE,
            )
        self.last_id += 1
        self.pending = method
        return line

    def notification(self, method: str, params: Params) -> bytes:
        """Return the line for a short request that gets no response."""
        return self._encode({"method": method, "params": params, "jsonrpc": "2.0"}) + b"\n"

    def feed(self, data: bytes) -> None:
        self._buffer += data

    def result(self) -> Any:
        """Return the result of the latest request, or None if more data is needed.

        Raise `CallFailed` for an error response and `ConnectionLost` for an invalid one.
        """
        while (line := self._next_line()) is not None:
            method, self.pending = self.pending, ""
            if (result := self._decode(line, self.last_id, method)) is not None:
                return result
            self.pending = method
        return None

    def _encode(self, request: dict[str, Any]) -> bytes:
        raise NotImplementedError

    def _decode(self, line: bytearray, request_id: int, method: str) -> Any:
        """Return the result in `line`, or None if it responds to another request. Raise as `result` does."""
        raise NotImplementedError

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


class Link:
    """A blocking connection to the daemon. A subclass chooses the codec.

    Threads take turns, and a forked child reconnects at its first call.
    """

    codec_type: ClassVar[type[BaseCodec]]
    socket_type: ClassVar[type[_socket.socket]] = _socket.socket
    checks_release = False
    """Whether to refuse the calls for which the daemon's release is too old."""

    def __init__(self, connection: _socket.socket) -> None:
        self._connection = connection
        self._codec = self.codec_type()
        self._is_closed = False
        self._pid = os.getpid()
        """The process that opened the connection."""
        self._locks = {self._pid: RLock()}
        """One for each process, because a child inherits the locks that other threads held."""
        close_in_children(self)
        self._address: tuple[str | os.PathLike[str], str]
        self.welcome: Welcome
        """The daemon's response to `hello`, which identifies the caller."""

    @classmethod
    def connect(cls, path: str | os.PathLike[str], token: str = "") -> Self:
        """Connect and perform the `hello` handshake. Raise `DaemonMissing` if no daemon is listening."""
        client = cls(open_socket(path, cls.socket_type))
        client._address = path, token
        try:
            client.welcome = client.call("hello", {"token": token, "version": __version__})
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
            try:
                self._reopen()
            except DaemonMissing, DaemonEnded:
                continue
            return
        raise DaemonEnded("the daemon stopped and was not restarted in time", hint=STATUS_HINT)

    def call(self, method: str, params: Params, limit_s: float = CALL_TIMEOUT_S) -> Any:
        """Call a method and return its result, which has the fields of the type listed in `schema.METHODS`.

        Raise `CallFailed` if the daemon returns an error, or `ConnectionLost` if it does not respond within `limit_s`.
        """
        with self._locks.setdefault(pid := os.getpid(), RLock()):
            if pid != self._pid and not self._is_closed:
                self._reopen()
            if self.checks_release and self.welcome.version != __version__:
                from fleettrio.client.outdated import check_daemon

                check_daemon(self.welcome.version, method, params)
            return self._call(method, params, limit_s)

    def _reopen(self) -> None:
        self.close_socket()
        new = self.connect(*self._address)
        self._connection, self._codec, self.welcome = new._connection, new._codec, new.welcome
        self._pid, self._is_closed = new._pid, False
        close_in_children(self)

    def _call(self, method: str, params: Params, limit_s: float) -> Any:
        line, request_id = self._codec.request(method, params), self._codec.last_id
        if self._connection.fileno() < 0:
            raise DaemonEnded("the connection to the daemon is closed", hint=STATUS_HINT)
        self._connection.settimeout(limit_s)
        try:
            try:
                self._connection.sendall(line)
            except ConnectionError:
                pass  # a daemon that rejects the connection may close it mid-request, but its error can still be read
            while (result := self._codec.result()) is None:
                self._codec.feed(self._receive(method))
        except TimeoutError:
            raise timeout_error(method, limit_s) from None
        if self._codec.last_id != request_id:
            raise ConnectionLost(f"another call interrupted {method}", hint="give a signal handler its own client")
        return result

    def close(self) -> None:
        """Close the connection. Messages that were fetched but not acknowledged will be delivered again."""
        self._is_closed = True
        self.close_socket()

    def close_socket(self) -> None:
        """Close this process's descriptor, which leaves the connection open for a parent that also has it."""
        self._connection.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, problem: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def _receive(self, method: str) -> bytes:
        try:
            # Block here, not in the next call. That one first maps its buffer, and a Ctrl-C that arrives
            # meanwhile is not handled until it returns.
            self._connection.recv(1, _socket.MSG_PEEK)
            chunk = self._connection.recv(CHUNK)
        except TimeoutError:
            raise
        except OSError:
            chunk = b""
        if not chunk:
            raise DaemonEnded(f"the daemon stopped during a request ({method})", hint=STATUS_HINT)
        return chunk


def open_socket[S: _socket.socket](path: str | os.PathLike[str], kind: type[S]) -> S:
    """Connect to the daemon's socket. Raise `DaemonMissing` or `SocketDenied` if that fails."""
    try:
        connection = kind(_socket.AF_UNIX, _socket.SOCK_STREAM)
        try:
            _connect(connection, path)
        except BaseException:
            connection.close()
            raise
    except OSError as problem:
        if problem.errno == errno.EPERM:
            raise SocketDenied(
                f"a sandbox blocks access to the daemon's socket {path} ({problem.strerror}); nothing was sent",
                hint="use the MCP tools (fleet_reply, fleet_send, fleet_read), or ask the user to allow this command",
            ) from None
        if os.environ.get(SOCKET_VARIABLE):
            raise DaemonMissing(
                f"cannot reach the daemon at {path}: {problem.strerror or problem}",
                hint=f"check that the daemon runs on its host, and that {SOCKET_VARIABLE} is mounted or forwarded",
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


def _connect(connection: _socket.socket, path: str | os.PathLike[str]) -> None:
    """Connect, and wait for room if the backlog is full, which Linux reports at once to a socket with a timeout."""
    connection.settimeout(_CONNECT_S)
    deadline = time.monotonic() + _CONNECT_S
    while True:
        try:
            return connect_client(connection, path)
        except BlockingIOError:
            if time.monotonic() >= deadline:
                raise
        time.sleep(_RETRY_S / 10)


def timeout_error(method: str, limit_s: float) -> ConnectionLost:
    return ConnectionLost(f"the daemon did not respond to {method} within {limit_s:.0f} s", hint="fleettrio doctor")
