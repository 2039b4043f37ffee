"""A host name with several loopback addresses, of which the first ones drop connection attempts."""

import contextlib
import socket

NAME = "several.example"


@contextlib.contextmanager
def dropping_port():
    """Yield a loopback port that never answers: the kernel ignores connection attempts while a backlog is full."""
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        for _ in range(3):
            filler = stack.enter_context(socket.socket())
            filler.setblocking(False)
            filler.connect_ex(listener.getsockname())
        yield listener.getsockname()[1]


def resolve_to(monkeypatch, *ports, name=NAME):
    """Make `name` resolve to these loopback ports in this process, in order, whichever port is asked for."""
    resolve = socket.getaddrinfo

    def getaddrinfo(host, port, family=0, type=0, proto=0, flags=0):  # noqa: A002
        if host not in (name, name.encode()) or flags & socket.AI_NUMERICHOST:
            return resolve(host, port, family, type, proto, flags)
        return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", ("127.0.0.1", each)) for each in ports]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
