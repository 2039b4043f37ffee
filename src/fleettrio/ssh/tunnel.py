"""Carry a member's connections to the broker over one byte stream. It stores nothing, and sees only TLS records.

The member's end listens on a Unix socket. For each connection to it, the other end connects to the broker's port on
loopback: no frame names an address. `multiplexer` has the limits.
"""

import contextlib
import os
import socket
from collections.abc import Callable
from pathlib import Path

import msgspec
import trio

from fleettrio._util.locations import SocketAddress
from fleettrio.errors import FleetTrioError
from fleettrio.ssh.frames import MAX_PAYLOAD, Malformed
from fleettrio.ssh.multiplexer import Multiplexer, SameRole, Stream

PROTOCOL = 1
KEEP_ALIVE_S, SILENCE_S = 5, 20
_BROKEN = (OSError, trio.BrokenResourceError, trio.ClosedResourceError)


class Ending(msgspec.Struct, frozen=True):
    """Why a tunnel has ended."""

    reason: str
    """`closed`, `silent`, `malformed`, `replaced` (a newer tunnel has the socket) or `failed` (a local error)."""
    detail: str = ""
    """Empty for `closed`, whose cause only the wire's owner knows."""


async def run_tunnel(wire: trio.abc.Stream, end: Path | Callable[[], int], on_up: Callable[[], None]) -> Ending:
    """Run until the tunnel ends, and call `on_up` once both ends are ready. This closes its connections, not `wire`.

    On the broker's host, `end` returns the broker's loopback port. On the other, it is the socket to listen on.
    """
    async with trio.open_nursery() as nursery:
        tunnel = _Tunnel(wire, end, on_up, nursery)
        for task in (tunnel.read, tunnel.write, tunnel.keep_alive):
            nursery.start_soon(task)
    assert tunnel.ending is not None
    return tunnel.ending


class _Tunnel:
    """Each task checks the multiplexer's state before it parks, so waking one needlessly does no harm."""

    def __init__(
        self, wire: trio.abc.Stream, end: Path | Callable[[], int], on_up: Callable[[], None], nursery: trio.Nursery
    ) -> None:
        self.ending: Ending | None = None
        self._wire, self._end, self._on_up, self._nursery = wire, end, on_up, nursery
        self._mux = Multiplexer(has_broker=not isinstance(end, Path))
        self._writer, self._senders = trio.lowlevel.ParkingLot(), trio.lowlevel.ParkingLot()
        self._receivers: dict[Stream, trio.lowlevel.ParkingLot] = {}

    def _finish(self, reason: str, detail: str = "") -> None:
        self.ending = self.ending or Ending(reason, detail)
        self._nursery.cancel_scope.cancel()

    def _flush(self) -> None:
        if self._mux.has_output:
            self._writer.unpark_all()

    # --- the wire

    async def read(self) -> None:
        try:
            while data := await self._receive():
                self._apply(data)
        except Malformed as error:
            self._finish("malformed", f"the other end sent something invalid: {error}")
        except SameRole as error:
            self._finish("failed", str(error))

    async def _receive(self) -> bytes:
        """Return the next bytes, or finish. The wait has several parts, so a stall of this process uses up only one."""
        try:
            for _ in range(SILENCE_S // KEEP_ALIVE_S):
                with trio.move_on_after(KEEP_ALIVE_S):
                    if data := await self._wire.receive_some(MAX_PAYLOAD):
                        return bytes(data)
                    raise trio.BrokenResourceError
            self._finish("silent", f"nothing has arrived for {SILENCE_S} s")
        except _BROKEN:
            self._finish("closed")
        return b""

    def _apply(self, data: bytes) -> None:
        was_greeted, was_up = self._mux.is_greeted, self._mux.is_up
        for stream in self._mux.receive(data, trio.current_time()):
            if stream in self._receivers:
                self._receivers[stream].unpark_all()
            else:
                self._start(stream, None)
        if isinstance(self._end, Path) and self._mux.is_greeted and not was_greeted:
            self._listen(self._end)  # before the answer to HELLO, which tells the other end that this one is ready
        if self._mux.is_up and not was_up and self.ending is None:
            self._on_up()
        self._senders.unpark_all()
        self._flush()

    async def write(self) -> None:
        while True:
            while not self._mux.has_output:
                await self._writer.park()
            output = self._mux.take_output()
            self._senders.unpark_all()
            try:
                await self._wire.send_all(output)
            except _BROKEN:
                self._finish("closed")
                return

    async def keep_alive(self) -> None:
        while True:
            await trio.sleep(KEEP_ALIVE_S)
            self._mux.keep_alive()
            self._flush()

    # --- the member's socket

    def _listen(self, path: Path) -> None:
        try:
            listener, identity = _take_over(path)
        except OSError as error:
            self._finish("failed", f"cannot listen on {path}: {error.strerror or error}")
            return
        self._nursery.start_soon(self._accept, trio.SocketListener(trio.socket.from_stdlib_socket(listener)), path)
        self._nursery.start_soon(self._watch, path, identity)

    async def _accept(self, listener: trio.SocketListener, path: Path) -> None:
        with listener.socket:
            while True:
                while not self._mux.can_open:
                    await self._senders.park()
                try:
                    connection = await listener.accept()
                except OSError as error:
                    self._finish("failed", f"cannot accept a connection on {path}: {error.strerror}")
                    return
                self._start(self._mux.open(), connection)
                self._flush()

    async def _watch(self, path: Path, identity: os.stat_result) -> None:
        try:
            while os.path.samestat(os.lstat(path), identity):  # noqa: ASYNC110  nothing reports a rename portably
                await trio.sleep(KEEP_ALIVE_S)
        except OSError as error:
            self._finish("failed", f"cannot find the socket {path} any more: {error.strerror}")
            return
        self._finish("replaced", "a newer link has taken over")

    # --- connections

    def _start(self, stream: Stream, connection: trio.SocketStream | None) -> None:
        self._receivers[stream] = trio.lowlevel.ParkingLot()
        self._nursery.start_soon(self._carry, stream, connection)

    async def _carry(self, stream: Stream, connection: trio.SocketStream | None) -> None:
        if connection := connection or await self._dial():
            with connection.socket:
                async with trio.open_nursery() as both:
                    both.start_soon(self._send_from, connection, stream, both.cancel_scope)
                    await self._pass_on_to(connection, stream)
                    both.cancel_scope.cancel()
        del self._receivers[stream]
        self._mux.close(stream)
        self._flush()

    async def _dial(self) -> trio.SocketStream | None:
        """Connect to the broker. If it is not running, only this stream ends."""
        assert not isinstance(self._end, Path)
        try:
            port = self._end()
        except (FleetTrioError, OSError) as error:
            self._finish("failed", f"cannot find the broker's port: {error}")
            return None
        try:
            return await trio.open_tcp_stream("127.0.0.1", port)
        except OSError:
            return None

    async def _send_from(self, connection: trio.SocketStream, stream: Stream, scope: trio.CancelScope) -> None:
        """Read no faster than the link sends, so that the writer's socket shows its progress."""
        with contextlib.suppress(OSError):
            while data := await connection.socket.recv(self._mux.frame_size(trio.current_time())):
                while data := data[self._mux.send(stream, data, trio.current_time()) :]:
                    self._flush()
                    await self._senders.park()
                self._flush()
        scope.cancel()

    async def _pass_on_to(self, connection: trio.SocketStream, stream: Stream) -> None:
        """Return when the other end has closed the stream and all its data has been passed on."""
        while stream.received or not stream.is_closed_there:
            if not stream.received:
                await self._receivers[stream].park()
                continue
            try:
                size = await connection.socket.send(stream.received[0])
            except OSError:
                size = len(stream.received[0])  # what the connection wrote before it closed must still be sent
            self._mux.pass_on(stream, size)
            self._flush()


def _take_over(path: Path) -> tuple[socket.socket, os.stat_result]:
    """Listen on a private socket, and give it `path` in one step.

    It is never deleted, since a newer tunnel may take the path at any moment. Once closed, it refuses connections.
    """
    fresh = path.with_name(f".{os.urandom(4).hex()}.sock")
    with contextlib.ExitStack() as undo:
        listener = undo.enter_context(socket.socket(socket.AF_UNIX))
        with SocketAddress(fresh) as address:
            listener.bind(address)
        undo.callback(fresh.unlink, missing_ok=True)
        fresh.chmod(0o600)  # macOS has no fchmod for sockets, and nothing can connect before `listen`
        listener.listen()
        identity = fresh.lstat()
        fresh.rename(path)
        undo.pop_all()
    return listener, identity
