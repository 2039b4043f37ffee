"""A blocking client for the daemon's local socket. It avoids importing Trio, so that commands start quickly."""

import socket

from fleettrio.client.errors import CallFailed, ConnectionLost, DaemonEnded, DaemonMissing, SocketDenied
from fleettrio.client.link import REQUEST_LIMIT, Link
from fleettrio.client.protocol import Codec

__all__ = ("REQUEST_LIMIT", "CallFailed", "Client", "ConnectionLost", "DaemonEnded", "DaemonMissing", "SocketDenied")


class Client(Link):
    """A connection to the daemon.

    Example::

        with Client.connect(path, token) as client:
            status = client.call("status", Empty())

    Calls are sequential, also across threads, and a forked child gets its own connection.
    Reconnect after `ConnectionLost`, or after a `KeyboardInterrupt` during a call.
    """

    codec_type = Codec
    socket_type = socket.socket
