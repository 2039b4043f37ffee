"""A program that opens TLS sessions and has a proxy drop their connections as soon as they begin to close.

Its arguments are the broker's URI and its CA file.
"""

import sys
import threading
from urllib.parse import urlsplit

import trio

from fleettrio.config.broker import BrokerSettings
from fleettrio.daemon.broker.amqp import open_adapter, open_lanes, open_session, open_topology_channel
from fleettrio.testing.proxy import Proxy


async def main(uri, ca_file):
    closing, port = threading.Event(), urlsplit(uri).port

    def drop(_data):
        if closing.is_set():
            proxy.cut()

    with Proxy(port, lambda _to_broker: drop) as proxy:
        uris = (uri.replace(f":{port}/", f":{proxy.port}/"),)
        settings = BrokerSettings(uris=uris, ca_file=ca_file, connect_limit_s=60)
        async with open_adapter():
            for opening in (open_session(settings, 1), open_lanes(settings, 2), open_topology_channel(settings)):
                closing.clear()
                async with opening:
                    closing.set()


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
