"""A loopback TCP proxy that injects network faults between a host and its broker.

- `black_hole` holds all data without losing any. New connections are accepted but receive nothing.
- `cut` closes all connections and loses the data in transit.
- `refuse` cuts the connections and stops listening.
- `forward` restores normal operation.

Each method has taken effect by the time it returns. One thread accepts connections, and two threads serve each one.
"""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Callable
from types import TracebackType
from typing import Self

from fleettrio.testing.ports import held_port

__all__ = ("Proxy", "Tap")

_CHUNK = 64 * 1024
_CONNECT_TIMEOUT_S = _JOIN_TIMEOUT_S = 30.0

Tap = Callable[[bool], Callable[[bytes], None]]
"""A factory for traffic observers, called from a proxy thread once per direction of each connection.

Its argument is True for the direction towards the broker. The function that it returns receives each forwarded chunk.
"""


class Proxy:
    """A context manager that listens on `port` and initially forwards everything to `target_port`."""

    def __init__(self, target_port: int, tap: Tap | None = None) -> None:
        self._tap = tap
        self._target = ("127.0.0.1", target_port)
        # Reserve the port, so that no other process takes it while the proxy is refusing connections.
        self._holder = held_port()
        self.port: int = self._holder.getsockname()[1]
        self._listener: socket.socket | None = None
        self._forwarding = threading.Event()
        self._lock = threading.Lock()
        self._sockets: set[socket.socket] = set()
        self._threads: list[threading.Thread] = []

    def __enter__(self) -> Self:
        self.forward()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.refuse()
        self._forwarding.set()
        self._holder.close()
        for thread in self._threads:
            thread.join(_JOIN_TIMEOUT_S)

    # Fault injection

    def forward(self) -> None:
        """Listen and forward all data in order, starting with any that `black_hole` held."""
        if self._listener is None:
            self._listener = held_port(self.port)
            self._listener.listen()
            self._start(self._accept, self._listener)
        self._forwarding.set()

    def black_hole(self) -> None:
        """Stop forwarding in both directions, but keep connections open."""
        self._forwarding.clear()

    def refuse(self) -> None:
        """Stop listening and close all connections."""
        with self._lock:
            listener, self._listener = self._listener, None
        if listener is not None:
            _shutdown(listener)
        self.cut()

    def cut(self) -> None:
        """Close all connections, losing any data that `black_hole` held."""
        with self._lock:
            sockets, self._sockets = self._sockets, set()
        _shutdown(*sockets)

    # Threads

    def _start(self, run: Callable[..., None], *arguments: socket.socket) -> None:
        thread = threading.Thread(target=run, args=arguments, name=f"proxy-{self.port}", daemon=True)
        self._threads = [*filter(threading.Thread.is_alive, self._threads), thread]
        thread.start()

    def _accept(self, listener: socket.socket) -> None:
        """Accept connections until `listener` is shut down, then close it so that the port refuses connections."""
        with listener, contextlib.suppress(OSError):
            while True:
                client, _ = listener.accept()
                with self._lock:
                    if self._listener is not listener:
                        client.close()
                        return
                    self._sockets.add(client)
                self._start(self._connect, client)

    def _connect(self, client: socket.socket) -> None:
        """Connect to the broker once forwarding is enabled, and relay data until both sides have closed."""
        with contextlib.suppress(OSError), client:
            self._forwarding.wait()
            with socket.create_connection(self._target, _CONNECT_TIMEOUT_S) as server:
                server.settimeout(None)
                with self._lock:
                    self._sockets.add(server)
                back = threading.Thread(target=self._relay, args=(server, client, False), daemon=True)
                back.start()
                self._relay(client, server, True)
                back.join()
        with self._lock:
            self._sockets = {sock for sock in self._sockets if sock.fileno() >= 0}

    def _relay(self, source: socket.socket, sink: socket.socket, to_broker: bool) -> None:
        """Relay one direction until `source` or `sink` closes. Data in the other direction is still delivered."""
        observer = self._tap(to_broker) if self._tap else None
        with contextlib.suppress(OSError):
            while data := source.recv(_CHUNK):
                self._forwarding.wait()
                if observer:
                    observer(data)
                sink.sendall(data)
            self._forwarding.wait()
            sink.shutdown(socket.SHUT_WR)


def _shutdown(*sockets: socket.socket) -> None:
    """Shut sockets down. Unlike closing them, this wakes the threads that are blocked on them."""
    for sock in sockets:
        with contextlib.suppress(OSError):
            sock.shutdown(socket.SHUT_RDWR)
