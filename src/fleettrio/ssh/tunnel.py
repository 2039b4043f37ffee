"""Carry several byte streams over one. It stores nothing, and sees only the TLS records of AMQP connections."""

from __future__ import annotations

import contextlib
import itertools
import math
import os
import struct
from collections.abc import Callable
from pathlib import Path

import msgspec
import trio

__all__ = ("PROTOCOL", "Ending", "run_tunnel")

PROTOCOL = 1
OPEN, DATA, CREDIT, CLOSE, PING = range(5)
HEAD = struct.Struct("!BII")
CHUNK, WINDOW, MAX_STREAMS = 16_384, 262_144, 32
PING_S, SILENCE_S = 5, 20
ENDED = (OSError, trio.BrokenResourceError, trio.ClosedResourceError)


class Ending(msgspec.Struct, frozen=True):
    """Why a tunnel has ended."""

    reason: str
    """`closed`, `silent`, `malformed`, `replaced` (a newer tunnel has the socket) or `failed` (a local error)."""
    detail: str = ""


async def run_tunnel(wire: trio.abc.Stream, end: Path | Callable[[], int], on_up: Callable[[], None]) -> Ending:
    """Run until the tunnel ends, and call `on_up` once both ends are ready.

    On the broker's host, `end` returns the broker's loopback port. On the other, it is the socket to listen on.
    """
    return await _Tunnel(wire, end, on_up).run()


class _Stream:
    def __init__(self) -> None:
        self.put, self.incoming = trio.open_memory_channel[bytes](WINDOW)
        self.credit: float = WINDOW
        self.credited = trio.Event()


class _Tunnel:
    def __init__(self, wire: trio.abc.Stream, end: Path | Callable[[], int], on_up: Callable[[], None]) -> None:
        self._wire, self._end, self._on_up = wire, end, on_up
        self._streams: dict[int, _Stream] = {}
        self._lock = trio.StrictFIFOLock()

    async def run(self) -> Ending:
        ending = Ending("closed")
        try:
            async with trio.open_nursery() as nursery:
                if isinstance(self._end, Path):
                    await nursery.start(self._listen, self._end, nursery)
                nursery.start_soon(self._ping)
                ending = await self._read(nursery)
                nursery.cancel_scope.cancel()
        except* ENDED:
            pass
        return ending

    async def _send(self, kind: int, number: int = 0, size: int = 0, data: bytes = b"") -> None:
        async with self._lock:
            await self._wire.send_all(HEAD.pack(kind, number, size) + data)

    async def _ping(self) -> None:
        while True:
            await self._send(PING)
            await trio.sleep(PING_S)

    async def _read(self, nursery: trio.Nursery) -> Ending:
        buffer, is_up = bytearray(), False
        while True:
            with trio.move_on_after(SILENCE_S) as scope:
                data = await self._wire.receive_some()
            if scope.cancelled_caught or not data:
                return Ending("silent" if scope.cancelled_caught else "closed")
            buffer += data
            while len(buffer) >= HEAD.size:
                kind, number, size = HEAD.unpack_from(buffer)
                if kind > PING or size > WINDOW:
                    return Ending("malformed")
                if len(buffer) < (end := HEAD.size + size * (kind == DATA)):
                    break
                if not is_up:
                    is_up = True
                    self._on_up()
                self._apply(nursery, kind, number, size, bytes(buffer[HEAD.size : end]))
                del buffer[:end]

    def _apply(self, nursery: trio.Nursery, kind: int, number: int, size: int, data: bytes) -> None:
        stream = self._streams.get(number)
        if kind == OPEN:
            if stream or isinstance(self._end, Path) or len(self._streams) >= MAX_STREAMS:
                raise OSError("unexpected stream")
            self._streams[number] = _Stream()
            nursery.start_soon(self._carry, number, None)
        elif stream and kind == DATA:
            stream.put.send_nowait(data)
        elif stream:
            stream.credit += size if kind == CREDIT else math.inf
            stream.credited.set()
            if kind == CLOSE:
                stream.put.close()

    async def _listen(self, path: Path, nursery: trio.Nursery, task_status: trio.TaskStatus[None]) -> None:
        with trio.socket.socket(trio.socket.AF_UNIX) as listener:
            await listener.bind(fresh := f"{path}{os.getpid()}")
            listener.listen()
            os.rename(fresh, path)
            task_status.started()
            for number in itertools.count(1):
                accepted, _ = await listener.accept()
                self._streams[number] = _Stream()
                nursery.start_soon(self._carry, number, trio.SocketStream(accepted))

    async def _carry(self, number: int, socket: trio.SocketStream | None) -> None:
        stream = self._streams[number]
        with contextlib.suppress(*ENDED):
            if socket:
                await self._send(OPEN, number)
            else:
                assert callable(self._end)
                socket = await trio.open_tcp_stream("127.0.0.1", self._end())
            async with socket, trio.open_nursery() as nursery:
                nursery.start_soon(self._deliver, number, stream, socket)
                with contextlib.suppress(*ENDED):
                    while data := await socket.receive_some(CHUNK):
                        while stream.credit < len(data):
                            stream.credited = trio.Event()
                            await stream.credited.wait()
                        stream.credit -= len(data)
                        await self._send(DATA, number, len(data), data)
                await self._send(CLOSE, number)
        del self._streams[number]
        if socket is None:
            await self._send(CLOSE, number)

    async def _deliver(self, number: int, stream: _Stream, socket: trio.SocketStream) -> None:
        owed = 0
        async with socket:
            async for data in stream.incoming:
                with contextlib.suppress(*ENDED):
                    await socket.send_all(data)
                if (owed := owed + len(data)) >= WINDOW // 4:
                    await self._send(CREDIT, number, owed)
                    owed = 0
