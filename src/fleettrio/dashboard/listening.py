"""Listen for questions to the operator while a page is open. Without a listener, the daemon refuses them."""

import contextlib
import math
import threading

import anyio

from fleettrio.client.connection import Client
from fleettrio.dashboard.daemon import Daemon
from fleettrio.errors import FleetTrioError
from fleettrio.schema import Pull

_CHECK_S = 1.0


async def listen(daemon: Daemon) -> None:
    """Hold a listening connection until cancelled, and renew it after a restart of the daemon."""
    cancelled = threading.Event()

    def hold(client: Client) -> None:
        while not cancelled.is_set():
            client.call("pull", Pull(listen=True, id="none"))  # no message has this id, so none is taken
            cancelled.wait(_CHECK_S)

    try:
        while True:
            with contextlib.suppress(FleetTrioError):  # the topics report a lost daemon
                await daemon.run(hold, math.inf)
            await anyio.sleep(_CHECK_S)
    finally:
        cancelled.set()
