"""Reach a message on this host or, if it is named as `ID@HOST`, on a host that this one manages."""

from collections.abc import Callable
from functools import partial
from typing import Any

from fleettrio.client.connection import Client
from fleettrio.client.on_host import call_on

Call = Callable[[str, Any], Any]


def locate(client: Client, reference: str) -> tuple[Call, str]:
    """Return a function that calls a method on the message's host, and the message's id there."""
    msg_id, _, host = reference.partition("@")
    return client.call if host in ("", client.welcome.host) else partial(call_on, client, host), msg_id
