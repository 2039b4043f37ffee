"""A buffered Unix socket that never blocks, because its peer may be paused."""

import contextlib
import socket

_CHUNK = 1 << 20


class Stream:
    """Append to `outgoing` and consume from `incoming`. Only `send` and `receive` touch the socket."""

    def __init__(self, connection: socket.socket) -> None:
        connection.setblocking(False)
        self._connection = connection
        self.incoming, self.outgoing = bytearray(), bytearray()

    def receive(self) -> int:
        """Read what has arrived, and return its size."""
        before = len(self.incoming)
        with contextlib.suppress(BlockingIOError, ConnectionError):
            while chunk := self._connection.recv(_CHUNK):
                self.incoming += chunk
        return len(self.incoming) - before

    def send(self) -> int:
        """Write as much as the socket accepts, and return its size."""
        sent = 0
        if self.outgoing:
            with contextlib.suppress(BlockingIOError, ConnectionError):
                sent = self._connection.send(self.outgoing)
        del self.outgoing[:sent]
        return sent

    def close(self) -> None:
        self._connection.close()
