"""Compatibility re-export of `fleettrio.client.connection`."""

from fleettrio.client.connection import (
    REQUEST_LIMIT,
    CallFailed,
    Client,
    ConnectionLost,
    DaemonEnded,
    DaemonMissing,
    SocketDenied,
)

__all__ = ("REQUEST_LIMIT", "CallFailed", "Client", "ConnectionLost", "DaemonEnded", "DaemonMissing", "SocketDenied")
