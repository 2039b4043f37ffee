"""The local socket: newline-delimited JSON-RPC 2.0 over a Unix socket, straight on Trio.

Rules that must not break:

1. The folder is 0700 and the socket 0600; a socket file is removed only when nobody answers on it.
2. One line is one request. Requests of one connection run at the same time; answers come in the order they are ready.
   But a `hello` is over before what stands behind it begins: it says who asks.
   Those of one method that were read together may begin together, and answers that are ready together are one write;
   nothing waits for company.
3. No client can hold anything up: its line, its open requests, its send buffer and the time it may take to read are
   bounded, each on its own connection.
4. When a connection ends, its running requests are cancelled, then `on_close` runs.
5. Errors that are part of the contract become an answer. Any other exception is a bug: it is logged, its request is
   answered with `internal-error`, and connection and daemon go on. Outside a request it closes that connection only.
6. A connection may become another protocol's (`streams`): its lines are that one's from then on, with the same bounds.

A client keeps its side open until the answer is there: end-of-file means that it is gone.

The socket file of the local socket, and who is at its other end.

The folder is 0700 and the socket 0600; a socket file is removed only when nobody answers on it, or when it is ours.
"""

from __future__ import annotations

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

from fleettrio.api.auth.callers import CallerRules
from fleettrio.api.server import jsonrpc
from fleettrio.api.server.connection import ConnectionHandler, survived
from fleettrio.api.server.jsonrpc import CallError
from fleettrio.api.server.service import (
    BatchHandler,
    BatchItem,
    Connection,
    Handler,
    Limits,
    Lines,
    OnCall,
    Service,
    Stream,
)
from fleettrio.errors import FleetTrioError

__all__ = (
    "BatchHandler",
    "BatchItem",
    "CallError",
    "Connection",
    "Handler",
    "Limits",
    "Lines",
    "Stream",
    "accept",
    "listen",
    "peer_of",
    "remover",
    "serve",
)

_CLOSE_LIMIT_S = 2.0
OnClose = Callable[[Connection], Awaitable[None]]

_SHORT_OF = frozenset(
    {errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.ECONNABORTED, errno.EPROTO, errno.EPERM}
)


async def serve(
    path: pathlib.Path,
    methods: Mapping[str, Handler],
    callers: CallerRules,
    *,
    together: Mapping[str, BatchHandler] | None = None,
    streams: Mapping[str, Stream] | None = None,
    on_close: OnClose | None = None,
    on_call: OnCall | None = None,
    limits: Limits | None = None,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve `methods` on the socket at `path` until cancelled; those in `streams` take the connection over.

    `on_call` runs before each request, once for those that begin together; `on_close` once for each connection after
    its last request ended, within 2 s. `started()` is called when clients can connect. Raises FleetTrioError when the
    socket cannot be made or another daemon answers on it.

    Cancelled: every connection is closed, every running request cancelled, the socket file removed.
    """
    listener = listen(path)
    remove = remover(path)
    service = Service(methods, together or {}, streams or {}, callers, on_call, limits or Limits())
    server = _Server(service, on_close)
    try:
        async with trio.open_nursery() as nursery:
            task_status.started()
            while True:
                nursery.start_soon(server.take, await accept(listener))
    finally:
        listener.close()
        remove()


class _Server:
    """What all connections share."""

    def __init__(self, service: Service, on_close: OnClose | None) -> None:
        self._service = service
        self._on_close = on_close
        self._open = 0

    async def take(self, stream: trio.SocketStream) -> None:
        """Serve one accepted client to its end."""
        self._open += 1
        try:
            if self._open > self._service.limits.connections:
                with trio.move_on_after(_CLOSE_LIMIT_S), contextlib.suppress(trio.BrokenResourceError):
                    await stream.send_all(
                        jsonrpc.encode_error(None, jsonrpc.busy(f"{self._open - 1} clients are connected"))
                    )
            else:
                with survived("connection"):
                    await self._serve_one(stream)
        finally:
            self._open -= 1
            # Not `aclose()`: it is a checkpoint, where a shutdown would put Cancelled in place of a bug's exception.
            stream.socket.close()

    async def _serve_one(self, stream: trio.SocketStream) -> None:
        try:
            connection = Connection(*peer_of(stream.socket))
        except OSError:  # the client has already disconnected
            return
        # In a thread: reading a stuck process's environment blocks.
        lineage = self._service.callers.lineage
        connection.ancestors = await trio.to_thread.run_sync(lineage, connection.pid, abandon_on_cancel=True)
        talk = ConnectionHandler(self._service, stream, connection)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(talk.write, nursery.cancel_scope)
                if await talk.read(nursery.start_soon):
                    nursery.cancel_scope.cancel()
        finally:
            if self._on_close is not None:
                with trio.CancelScope(shield=True, deadline=trio.current_time() + _CLOSE_LIMIT_S), survived("close"):
                    await self._on_close(connection)


def listen(path: pathlib.Path) -> trio.socket.SocketType:
    """A bound, listening socket at `path`, for its owner alone. Raises FleetTrioError when that cannot be."""
    folder = path.parent
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    facts = folder.lstat()
    if not stat.S_ISDIR(facts.st_mode) or facts.st_uid != os.getuid():
        raise FleetTrioError(
            f"{folder} is not a folder of this user, so the socket in it would not be safe",
            hint="set FLEETTRIO_HOME to a folder of your own",
        )
    folder.chmod(0o700)
    _remove_stale(path)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        listener.bind(os.fspath(path))
        # Nobody can connect before listen(), so the mode is right before the first client.
        path.chmod(0o600)
        listener.listen(128)
        return trio.socket.from_stdlib_socket(listener)
    except OSError as problem:
        listener.close()
        raise FleetTrioError(
            f"cannot make the socket {path}: {problem.strerror or problem}",
            hint="set FLEETTRIO_HOME to a folder with a short path that you may write to",
        ) from problem


async def accept(listener: trio.socket.SocketType) -> trio.SocketStream:
    """The next client. Cancelled, no client is lost: it stays in the backlog."""
    while True:
        try:
            client, _ = await listener.accept()
        except OSError as problem:
            if problem.errno not in _SHORT_OF:
                raise
            await trio.sleep(0.1)  # the client keeps its place in the backlog until something is free
        else:
            return trio.SocketStream(client)


def _remove_stale(path: pathlib.Path) -> None:
    try:
        mode = path.lstat().st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise FleetTrioError(f"{path} is in the way: it is not a socket", hint=f"move it away: mv {path} {path}.old")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(1.0)
        answer = probe.connect_ex(os.fspath(path))
    if answer in (errno.ECONNREFUSED, errno.ENOENT):
        path.unlink(missing_ok=True)
        return
    raise FleetTrioError(
        f"another fleettrio daemon answers on {path}",
        hint="`fleettrio status` shows it, `fleettrio down` ends it",
    )


def remover(path: pathlib.Path) -> Callable[[], None]:
    """Removes the socket file, unless another daemon has put its own there since."""
    inode = path.stat().st_ino

    def remove() -> None:
        with contextlib.suppress(FileNotFoundError):
            if path.stat().st_ino == inode:
                path.unlink()

    return remove


def peer_of(client: trio.socket.SocketType) -> tuple[int, int]:
    """`(pid, uid)` of the process at the other end. On macOS, raises `OSError` once that has disconnected."""
    if sys.platform == "darwin":
        sol_local, local_peercred, local_peerpid = 0, 1, 2
        _version, uid = struct.unpack("=II", client.getsockopt(sol_local, local_peercred, 8))
        return client.getsockopt(sol_local, local_peerpid), uid
    pid, uid, _gid = struct.unpack("=iII", client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return pid, uid
