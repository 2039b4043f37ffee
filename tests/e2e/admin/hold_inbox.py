"""Consume an agent's inbox queue, as a competing gateway would, until standard input closes.

Usage: python hold_inbox.py URI HOST GID
"""

import sys

import trio

from fleettrio.config.broker import BrokerSettings
from fleettrio.core.model.topology import InboxQueue, inbox_queue
from fleettrio.daemon.broker.amqp import open_adapter, open_session
from fleettrio.daemon.broker.port import RawDelivery
from fleettrio.ids import Gid, HostId


async def hold(uri: str, host: str, gid: str) -> None:
    queue, bindings = inbox_queue(HostId(host), InboxQueue(Gid(gid)))
    deliveries, _receiver = trio.open_memory_channel[list[RawDelivery]](64)
    async with open_adapter(), open_session(BrokerSettings(uris=(uri,)), 1) as session:
        await session.declare((), (queue,), bindings)
        await session.consume(queue.name, prefetch=1, deliveries=deliveries)
        print("held", flush=True)
        await trio.to_thread.run_sync(sys.stdin.read)


if __name__ == "__main__":
    _, given_uri, given_host, given_gid = sys.argv
    trio.run(hold, given_uri, given_host, given_gid)
