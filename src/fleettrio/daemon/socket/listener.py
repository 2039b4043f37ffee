"""The local socket: newline-delimited JSON-RPC 2.0 over a Unix socket.

Invariants:

1. The directory has mode 0700 and the socket 0600. A socket file is removed only if nothing listens on it, or if this
   daemon created it. If the file is removed while the daemon runs, the daemon binds it again.
2. Each line is one request. A connection's requests run concurrently and are answered as they complete. The exception
   is `hello`, which identifies the caller and so finishes before later requests start. Requests for one method that are
   read together may run as a batch, and responses that are ready together share a write. Nothing is delayed to fill a
   batch.
3. No client can block another. Line length, open requests, the send buffer and write time are bounded per connection.
   The number of connections is bounded too, and some are kept for the operator (`socket.admission`).
4. When a connection ends, its running requests are cancelled and then `on_close` runs.
5. Expected errors become error responses. Any other exception is a bug: it is logged, the request fails with
   `internal-error`, and both the connection and the daemon continue. Outside a request, it closes only that connection.
6. A method in `streams` switches the connection to another protocol, with the same bounds.
7. The token socket (`socket.token_socket`) accepts every user, so its directory has mode 0755 and the socket 0666.
   Only the private directory above them keeps this host's other users out.

A client must keep its side open until it has the response, because end-of-file counts as a disconnect.
"""

import contextlib
import errno
import os
import pathlib
import socket
import stat
import struct
import sys
from collections.abc import Awaitable, Callable, Mapping

import trio

from fleettrio._util.files import make_folder
from fleettrio._util.locations import CLIENT_NAME, SocketAddress
from fleettrio._util.observe import get_logger
from fleettrio.daemon.socket import jsonrpc
from fleettrio.daemon.socket.admission import MAX_CONNECTIONS, Admission, Quota, peek_greeting
from fleettrio.daemon.socket.auth.callers import CallerRules
from fleettrio.daemon.socket.connection import ConnectionHandler, log_internal_errors
from fleettrio.daemon.socket.service import (
    BatchHandler,
    Connection,
    Handler,
    Limits,
    OnCall,
    Service,
    Stream,
)
from fleettrio.errors import FleetTrioError

_CLOSE_LIMIT_S = 2.0
_CLIENT_GREETING_S, _OTHER_GREETING_S = 2.0, 0.1
"""How long a full socket waits for the first request of a bundled client, and of one that may never send any."""
_REBIND_S = 1.0
"""How often the daemon checks that its socket file still exists."""
OnClose = Callable[[Connection], Awaitable[None]]
Serve = Callable[..., Awaitable[None]]

_TRANSIENT_ERRORS = frozenset(
    {errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.ECONNABORTED, errno.EPROTO, errno.EPERM}
)

log = get_logger("socket")


async def serve_all(*sockets: Serve, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
    """Start the sockets in order, each a partial call of `serve`, and serve them until cancelled."""
    async with trio.open_nursery() as nursery:
        for one in sockets:
            await nursery.start(one)
        task_status.started()


async def serve(
    path: pathlib.Path,
    methods: Mapping[str, Handler],
    callers: CallerRules,
    *,
    batch_handlers: Mapping[str, BatchHandler] | None = None,
    streams: Mapping[str, Stream] | None = None,
    on_close: OnClose | None = None,
    on_call: OnCall | None = None,
    limits: Limits | None = None,
    admission: Admission | None = None,
    is_token_only: bool = False,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve `methods` on the socket at `path` until cancelled.

    Methods in `streams` take over the connection. `on_call` runs before each request or batch. `on_close` runs once per
    connection, after its last request has ended, and is limited to 2 s. `started()` is called once clients can connect.
    The sockets of one process must share an `admission`.
    Raises `FleetTrioError` if the socket cannot be created or another daemon is listening on it.

    Cancellation closes every connection, cancels every running request and removes the socket file.
    """
    service = Service(methods, batch_handlers or {}, streams or {}, callers, on_call, limits or Limits(), is_token_only)
    server = _Server(service, on_close, admission or Admission())
    with contextlib.closing(_SocketFile(path, _listen_shared if is_token_only else listen)) as file:
        async with trio.open_nursery() as nursery:
            task_status.started()
            while True:
                with trio.move_on_after(_REBIND_S):
                    while True:
                        nursery.start_soon(server.handle, await server.accept(file.listener))
                file.rebind_if_removed()


class _SocketFile:
    """A listening socket and its file."""

    def __init__(self, path: pathlib.Path, create: Callable[[pathlib.Path], trio.socket.SocketType]) -> None:
        self._path = path
        self._create = create
        self.listener = create(path)
        self._inode = path.lstat().st_ino
        self._has_warned = False

    def rebind_if_removed(self) -> None:
        """Listen on a new file if the old one is gone. A deleted home is not created again."""
        if os.path.lexists(self._path) or not os.path.isdir(self._path.parent.parent):
            return
        try:
            listener = self._create(self._path)
        except (OSError, FleetTrioError) as problem:
            if not self._has_warned:
                log.warning("the socket file was removed and cannot be created again", reason=str(problem))
            self._has_warned = True
            return
        self.listener.close()
        self.listener, self._has_warned = listener, False
        with contextlib.suppress(OSError):  # removed again, which the next check finds
            self._inode = self._path.lstat().st_ino
        log.warning("the socket file was removed and has been created again", socket=str(self._path))

    def close(self) -> None:
        """Stop listening and remove the file, unless another daemon has replaced it."""
        self.listener.close()
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            if self._path.lstat().st_ino == self._inode:
                self._path.unlink()


class _Server:
    """State shared by all connections."""

    def __init__(self, service: Service, on_close: OnClose | None, admission: Admission) -> None:
        self._service = service
        self._on_close = on_close
        self._admission = admission
        self._undecided = 0
        self._decided = trio.lowlevel.ParkingLot()

    async def accept(self, listener: trio.socket.SocketType) -> trio.SocketStream:
        """Accept the next client, for `handle`. If cancelled, the client stays in the backlog."""
        if self._undecided >= self._admission.undecided:
            await self._decided.park()
        stream = self._admission.descriptors.move_up(await accept(listener))
        self._undecided += 1
        return stream

    async def handle(self, stream: trio.SocketStream) -> None:
        """Serve an accepted connection until it closes, or refuse it."""
        try:
            with log_internal_errors("connection"):
                if quotas := await self._admit(stream):
                    with self._admission.holding(quotas):
                        await self._serve_one(stream)
        finally:
            # Avoid `aclose()`: it is a checkpoint, so during shutdown `Cancelled` could mask another exception.
            stream.socket.close()

    async def _admit(self, stream: trio.SocketStream) -> tuple[Quota, ...]:
        """Return the quotas that have room for the client. If there are none, send it the error."""
        admission, is_token_only = self._admission, self._service.is_token_only
        try:
            if quotas := admission.ordinary(stream.socket.fileno(), is_token_only=is_token_only):
                return quotas
            if (quota := await self._own_quota(stream)) and quota.has_room:
                return (quota,)
            with contextlib.suppress(OSError):  # the buffer of a new connection is empty, so the line fits
                error = admission.refuse(is_token_only=is_token_only)
                os.write(stream.socket.fileno(), jsonrpc.encode_error(None, error))
            return ()
        finally:
            self._undecided -= 1
            self._decided.unpark()

    async def _own_quota(self, stream: trio.SocketStream) -> Quota | None:
        """Return the quota that is kept for this kind of client, if any."""
        greeting = await peek_greeting(stream, _CLIENT_GREETING_S if _is_client(stream) else _OTHER_GREETING_S)
        if greeting is None:
            return None
        callers = self._service.callers
        is_agent = not callers.by_token_only(greeting.token).problem
        if greeting.is_hook_event:
            return self._admission.hooks if is_agent or not self._service.is_token_only else None
        # Refused workers keep trying, so do not read their processes.
        if is_agent or self._service.is_token_only or (found := await self._connection_of(stream)) is None:
            return None
        is_operator = callers.decide(found.ancestors, found.uid, greeting.token).is_operator
        return self._admission.operator if is_operator else None

    async def _connection_of(self, stream: trio.SocketStream) -> Connection | None:
        """Describe the client's process. Return None if it has already disconnected."""
        if self._service.is_token_only:
            return Connection(pid=0, uid=-1)
        try:
            connection = Connection(*peer_of(stream.socket))
        except OSError:
            return None
        # Use a thread, because reading a stuck process's environment blocks.
        lineage, is_client = self._service.callers.lineage, _is_client(stream)
        connection.ancestors = await trio.to_thread.run_sync(lineage, connection.pid, is_client, abandon_on_cancel=True)
        return connection

    async def _serve_one(self, stream: trio.SocketStream) -> None:
        if (connection := await self._connection_of(stream)) is None:
            return
        handler = ConnectionHandler(self._service, stream, connection)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(handler.write, nursery.cancel_scope)
                if self._service.is_token_only:
                    nursery.start_soon(handler.require_token, nursery.cancel_scope)
                if await handler.read(nursery.start_soon):
                    nursery.cancel_scope.cancel()
        finally:
            if self._on_close is not None:
                with (
                    trio.CancelScope(shield=True, deadline=trio.current_time() + _CLOSE_LIMIT_S),
                    log_internal_errors("close"),
                ):
                    await self._on_close(connection)


def _is_client(stream: trio.SocketStream) -> bool:
    """Return whether the peer is a bundled client (`locations.connect_client`) that is still connected."""
    try:
        return CLIENT_NAME in os.fsdecode(stream.socket.getpeername())
    except OSError:
        return False


def listen(path: pathlib.Path) -> trio.socket.SocketType:
    """Create a listening socket at `path` that only this user can access. Raises `FleetTrioError` on failure."""
    _prepare_folder(path.parent, 0o700)
    _remove_stale(path)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        with SocketAddress(path) as address:
            listener.bind(address)
        # Clients cannot connect before listen(), so there is no window with the wrong mode.
        path.chmod(0o600)
        listener.listen(MAX_CONNECTIONS)  # after a restart, all clients connect at once
        return trio.socket.from_stdlib_socket(listener)
    except OSError as problem:
        listener.close()
        raise FleetTrioError(
            f"cannot create the socket {path}: {problem.strerror or problem}",
            hint="set FLEETTRIO_HOME to a writable directory",
        ) from problem


def _listen_shared(path: pathlib.Path) -> trio.socket.SocketType:
    """Create a listening socket for everyone who can reach its folder. Raises `FleetTrioError` on failure.

    A container may be able to write there, so the socket gets its mode in the private folder above, and then replaces
    whatever has its name.
    """
    private = path.parent.with_name(path.name)
    listener = listen(private)
    try:
        _prepare_folder(path.parent, 0o755)
        private.chmod(0o666)
        private.replace(path)
    except (OSError, FleetTrioError) as problem:
        listener.close()
        private.unlink(missing_ok=True)
        raise FleetTrioError(f"cannot create the token socket: {problem}", hint=f"move {path.parent} away") from None
    return listener


def _prepare_folder(folder: pathlib.Path, mode: int) -> None:
    make_folder(folder)
    info = folder.lstat()
    if not stat.S_ISDIR(info.st_mode) or info.st_uid != os.getuid():
        raise FleetTrioError(
            f"cannot create the socket safely: {folder} is not a directory owned by you",
            hint="set FLEETTRIO_HOME to a directory that you own",
        )
    folder.chmod(mode)


async def accept(listener: trio.socket.SocketType) -> trio.SocketStream:
    """Accept the next client. If cancelled, the client stays in the backlog."""
    while True:
        try:
            client, _ = await listener.accept()
        except OSError as problem:
            if problem.errno not in _TRANSIENT_ERRORS:
                raise
            await trio.sleep(0.1)  # the client stays in the backlog until resources are available
        else:
            return trio.SocketStream(client)


def _remove_stale(path: pathlib.Path) -> None:
    try:
        mode = path.lstat().st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise FleetTrioError(f"{path} exists and is not a socket", hint=f"move it away: mv {path} {path}.old")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe, SocketAddress(path) as address:
        probe.settimeout(1.0)
        result = probe.connect_ex(address)
    if result in (errno.ECONNREFUSED, errno.ENOENT):
        path.unlink(missing_ok=True)
        return
    raise FleetTrioError(
        f"another fleettrio daemon is listening on {path}",
        hint="check it with `fleettrio status`, or stop it with `fleettrio down`",
    )


def peer_of(client: trio.socket.SocketType) -> tuple[int, int]:
    """Return the peer's `(pid, uid)`. On macOS, raises `OSError` if the peer has disconnected."""
    if sys.platform == "darwin":
        sol_local, local_peercred, local_peerpid = 0, 1, 2
        _version, uid = struct.unpack("=II", client.getsockopt(sol_local, local_peercred, 8))
        return client.getsockopt(sol_local, local_peerpid), uid
    pid, uid, _gid = struct.unpack("=iII", client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return pid, uid
