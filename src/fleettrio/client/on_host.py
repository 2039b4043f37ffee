"""Call a method on a host that this one manages, as that host's operator."""

from typing import Any

import msgspec

from fleettrio.client.connection import Client
from fleettrio.client.link import CALL_TIMEOUT_S
from fleettrio.schema import METHODS
from fleettrio.schema.attention import OnHost


def call_on(client: Client, host: str, method: str, params: Any, limit_s: float = CALL_TIMEOUT_S) -> Any:
    """Call a method on `host`, or on this host if that is empty."""
    if not host:
        return Client.call(client, method, params, limit_s)
    response = Client.call(client, "on_host", OnHost(host, method, msgspec.to_builtins(params)), limit_s)
    return msgspec.convert(response.result, METHODS[method][1])
