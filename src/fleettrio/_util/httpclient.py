"""A blocking httpx2 transport that tries all addresses of a server, or of its proxy, within one time limit.

Unlike a client, a bare transport follows no redirects and logs no URLs, which may contain secrets.
httpx2 has no option for a network backend, and httpcore2 does not export its stream, so this uses two private names.
"""

import socket
import ssl

import httpcore2
import httpx2
from httpcore2._backends.sync import SyncStream

from fleettrio._util.tcp import connect


def open_transport(tls: ssl.SSLContext, proxy: httpx2.Proxy | None, timeout_s: float) -> httpx2.HTTPTransport:
    transport = httpx2.HTTPTransport(verify=tls, proxy=proxy)
    transport._pool._network_backend = _Backend(timeout_s)
    return transport


def os_error_behind(error: BaseException) -> OSError | None:
    """Return the operating system's or the TLS library's error that caused `error`, if there is one."""
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, OSError):
        cause = cause.__cause__ or cause.__context__
    return cause


class _Backend(httpcore2.SyncBackend):
    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s

    def connect_tcp(self, host: str, port: int, *_args: object, **_options: object) -> httpcore2.NetworkStream:
        try:
            connection = connect(host, port, self._timeout_s)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        except OSError as error:
            raise httpcore2.ConnectError(str(error)) from error
        return SyncStream(connection)
