"""A loopback TCP proxy that injects network faults between a host and its broker.

- `black_hole` holds all data without losing any. New connections are accepted but receive nothing.
- `cut` closes all connections and loses the data in transit.
- `refuse` cuts the connections and stops listening.
- `forward` ends those three faults.
- `delay` and `throttle` add latency and limit bandwidth, until they are called again.

Each method has taken effect by the time it returns. One thread accepts connections, and four threads serve each one.
"""

import contextlib
import queue
import socket
import threading
import time
from collections.abc import Callable
from types import TracebackType
from typing import Self

from fleettrio.testing.ports import held_port

__all__ = ("Proxy", "Tap")

_CHUNK = 64 * 1024
_SEGMENT, _RECEIVE_BUFFER = 1460, 16 * 1024
_TURN_S = 0.005
"""How long one connection may occupy a throttled link before the next has its turn."""
_CHUNKS_IN_TRANSIT = 4096
_CONNECT_TIMEOUT_S = _JOIN_TIMEOUT_S = 30.0

Tap = Callable[[bool], Callable[[bytes], bytes | None]]
"""A factory for traffic observers, called from a proxy thread once per direction of each connection.

Its argument is True for the direction towards the broker. The function that it returns receives each forwarded chunk,
and may return bytes to forward in its place.
"""


class _Bottleneck:
    """One direction of a link, which its connections use in turn."""

    def __init__(self, bits_per_s: float | None) -> None:
        if bits_per_s is not None and bits_per_s <= 0:
            raise ValueError(f"a rate must be positive, not {bits_per_s}; use black_hole() to stop all traffic")
        self._bytes_per_s = bits_per_s / 8 if bits_per_s else 0.0
        self.chunk_size = min(_CHUNK, max(_SEGMENT, int(self._bytes_per_s * _TURN_S))) if bits_per_s else _CHUNK
        self._lock = threading.Lock()
        self._free_at = 0.0

    def transmit(self, size: int) -> None:
        """Block until the link has carried `size` more bytes."""
        if self._bytes_per_s:
            with self._lock:
                # Allow a thread that woke late to catch up, or the rate would depend on the machine's load.
                start = max(self._free_at, time.monotonic() - 2 * _TURN_S)
                self._free_at = done_at = start + size / self._bytes_per_s
            _sleep_until(done_at)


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
        self._delay_s = 0.0
        self._up = self._down = _Bottleneck(None)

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
            _tune(self._listener)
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

    def delay(self, seconds: float) -> None:
        """Add a one-way latency to each direction, so that a round trip takes twice `seconds` longer.

        Data is pipelined and stays in order. Data that is already in transit keeps its earlier latency.
        """
        self._delay_s = seconds

    def throttle(self, *, up: float | None = None, down: float | None = None) -> None:
        """Limit the payload towards (`up`) and from (`down`) the broker, in bits per second. None means no limit.

        This models a lossless link with fair queueing, such as `fq_codel`: all connections share the rate, and each
        one's backlog stays in its sender's socket buffer. It does not model a router with one deep FIFO queue
        (bufferbloat), in which a backlog also delays the other connections. Use `delay` for that.
        """
        self._up, self._down = _Bottleneck(up), _Bottleneck(down)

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
            with socket.socket() as server:
                _tune(server)
                server.settimeout(_CONNECT_TIMEOUT_S)
                server.connect(self._target)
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
        in_transit: queue.Queue[tuple[float, bytes]] = queue.Queue(_CHUNKS_IN_TRANSIT)
        broken = threading.Event()
        writer = threading.Thread(target=self._write, args=(in_transit, sink, to_broker, broken), daemon=True)
        writer.start()
        with contextlib.suppress(OSError):
            while not broken.is_set() and source.recv(1, socket.MSG_PEEK):
                self._forwarding.wait()
                link = self._up if to_broker else self._down
                data = source.recv(link.chunk_size)
                link.transmit(len(data))
                in_transit.put((time.monotonic() + self._delay_s, data))
                if not self._delay_s:
                    in_transit.join()  # pass on the sink's backpressure
        in_transit.put((time.monotonic() + self._delay_s, b""))
        writer.join()

    def _write(
        self,
        in_transit: queue.Queue[tuple[float, bytes]],
        sink: socket.socket,
        to_broker: bool,
        broken: threading.Event,
    ) -> None:
        """Write each chunk when it is due, until an empty one ends the stream. Set `broken` if `sink` fails."""
        observer = self._tap(to_broker) if self._tap else None
        while True:
            due, data = in_transit.get()
            _sleep_until(due)
            self._forwarding.wait()
            if not data:
                break
            if observer and (replacement := observer(data)) is not None:
                data = replacement
            try:
                sink.sendall(data)
            except OSError:
                broken.set()
            in_transit.task_done()
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_WR)


def _tune(sock: socket.socket) -> None:
    """Make a socket send at once and acknowledge little more than the proxy has read. Accepted sockets inherit this."""
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER)
    with contextlib.suppress(OSError):  # macOS refuses this before connecting
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, _SEGMENT)


def _sleep_until(deadline: float) -> None:
    if (remaining := deadline - time.monotonic()) > 0:
        time.sleep(remaining)


def _shutdown(*sockets: socket.socket) -> None:
    """Shut sockets down. Unlike closing them, this wakes the threads that are blocked on them."""
    for sock in sockets:
        with contextlib.suppress(OSError):
            sock.shutdown(socket.SHUT_RDWR)
