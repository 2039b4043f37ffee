"""Run a command against a host that this one manages, as that host's operator."""

import os
from typing import Any

from fleettrio.cli.common.connect import connect, connect_as
from fleettrio.client.connection import Client
from fleettrio.client.link import CALL_TIMEOUT_S
from fleettrio.client.on_host import call_on
from fleettrio.config.paths import resolve_socket


class _HostClient(Client):
    host = ""

    def call(self, method: str, params: Any, limit_s: float = CALL_TIMEOUT_S) -> Any:
        return call_on(self, self.host, method, params, limit_s)


def connect_to(host: str) -> Client:
    """Return a client whose calls go to `host`, or to this host if that is empty."""
    if not host:
        return connect()
    client = connect_as(_HostClient, resolve_socket(os.environ))
    client.host = "" if host == client.welcome.host else host
    return client


def connect_for(reference: str) -> tuple[Client, str]:
    """Return a client for the host of a message that is named as `ID` or `ID@HOST`, and its id there."""
    message_id, host = split_reference(reference)
    return connect_to(host), message_id


def split_reference(reference: str) -> tuple[str, str]:
    """Split `ID@HOST`. The host is empty for a plain id, and for `@last`."""
    message_id, _, host = reference.rpartition("@")
    return (message_id, host) if message_id else (reference, "")
