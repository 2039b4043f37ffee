"""Reach a message on this host or, if it is named as `ID@HOST`, on a host that this one manages."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from fleettrio.client.connection import Client
from fleettrio.schema import METHODS
from fleettrio.schema.attention import OnHost

__all__ = ("Call", "locate")

Call = Callable[[str, Any], Any]


def locate(client: Client, reference: str) -> tuple[Call, str]:
    """Return a function that calls a method on the message's host, and the message's id there."""
    msg_id, _, host = reference.partition("@")

    def call(method: str, params: Any) -> Any:
        response = client.call("on_host", OnHost(host, method, msgspec.to_builtins(params)))
        return msgspec.convert(response.result, METHODS[method][1])

    return client.call if host in ("", client.welcome.host) else call, msg_id
