"""Confine a benchmark's daemon to names of its own, on a broker that a live fleet may be using.

`isolate` runs when the daemon's Python starts (`patches`). Its rules:

1. Every exchange and queue has the run's prefix. A daemon that would declare or bind any other one stops.
2. A name is recorded before it is declared, so it can be removed however the daemon ends. AMQP cannot list names.
3. The daemon gets the broker's address only from here, so it cannot connect without these rules.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import TYPE_CHECKING

from fleettrio.core.model import namespace
from fleettrio.errors import ProtocolMisuse

if TYPE_CHECKING:
    from fleettrio.core.model.topology import Binding, Exchange, Queue


def isolate(prefix: str, uri: str, record_file: str) -> None:
    """Apply the rules to this process. `uri` has no login."""
    namespace.PREFIX = prefix
    from fleettrio.daemon.broker.declare import TopologyChannel  # only now: importing it builds the names

    declare = TopologyChannel.declare

    async def declare_own(
        self: TopologyChannel, exchanges: Sequence[Exchange], queues: Sequence[Queue], bindings: Sequence[Binding]
    ) -> list[str]:
        names = [
            *(exchange.name for exchange in exchanges),
            *(queue.name for queue in queues),
            *(name for binding in bindings for name in (binding.exchange, binding.queue)),
        ]
        if foreign := [name for name in names if not name.startswith(prefix)]:
            raise ProtocolMisuse(f"the benchmark must not use {', '.join(foreign)}")
        record(record_file, exchanges, queues)
        return await declare(self, exchanges, queues, bindings)

    TopologyChannel.declare = declare_own  # type: ignore[method-assign]
    os.environ["FLEETTRIO_BROKER_URIS"] = uri.replace(",", "%2C")  # a comma would separate two URIs


def record(file: str, exchanges: Sequence[Exchange], queues: Sequence[Queue]) -> None:
    """Append the names to `file`, except those of exclusive queues, which end with their connection."""
    lines = [
        *(f"exchange {exchange.name}\n" for exchange in exchanges),
        *(f"queue {queue.name}\n" for queue in queues if not queue.exclusive),
    ]
    with open(file, "a", encoding="utf-8") as stream:
        stream.write("".join(lines))


def recorded(file: str) -> list[tuple[str, str]]:
    """Return the kind and name of each recorded resource, once."""
    with open(file, encoding="utf-8") as stream:
        return sorted({(kind, name) for kind, name in map(str.split, stream)})
