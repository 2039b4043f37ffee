"""Lend a closed Unix socket to the inside for a while. Landlock's own rules can never be taken back."""

import contextlib
import os
import socket
import threading
from collections.abc import Iterator

_PIECE = 2**16


@contextlib.contextmanager
def relaying(path: str, target: str) -> Iterator[None]:
    """Listen at `path`, and pass each connection on to `target`."""
    with contextlib.suppress(FileNotFoundError):  # that of a runner which was killed
        os.unlink(path)
    with socket.create_server(path, family=socket.AF_UNIX) as listener:
        acceptor = threading.Thread(target=_accept, args=(listener, target), daemon=True)
        acceptor.start()
        try:
            yield
        finally:
            listener.shutdown(socket.SHUT_RDWR)  # this ends `accept`
            acceptor.join()


def _accept(listener: socket.socket, target: str) -> None:
    with contextlib.suppress(OSError):
        while True:
            inner, _ = listener.accept()
            threading.Thread(target=_serve, args=(inner, target), daemon=True).start()


def _serve(inner: socket.socket, target: str) -> None:
    with inner, socket.socket(socket.AF_UNIX) as outer, contextlib.suppress(OSError):
        outer.connect(target)
        requests = threading.Thread(target=_copy, args=(inner, outer), daemon=True)
        requests.start()
        _copy(outer, inner)
        requests.join()


def _copy(source: socket.socket, sink: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(_PIECE):
            sink.sendall(data)
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_WR)
