"""Recovery time after a broker restart, from the port opening until fifty inboxes are open.

The time consists of the reconnection back-off and of declaring each inbox again.
"""

import time
from collections.abc import Iterator

from fleettrio.bench.benchmarks.many_agents import open_inboxes
from fleettrio.bench.context import Context
from fleettrio.bench.results import Row, at_most, failed_row, row
from fleettrio.bench.samples import Samples
from fleettrio.errors import FleetTrioError
from fleettrio.schema import Attach
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until

INBOXES = 50
_MAX_ROUNDS = 3
"""Limited because each round restarts the broker."""
_TITLE = f"reopen {INBOXES} inboxes after a broker restart"
_GOAL = at_most(2)
_TIMEOUT_S = 60.0


def measure_recovery(context: Context) -> Iterator[Row]:
    rounds = min(context.rounds, _MAX_ROUNDS)
    seconds: list[float] = []
    try:
        with Fleet(context.broker(), "alpha", fleet_id="bench", more="") as fleet:
            host = fleet["alpha"]
            with host.client() as client:
                for number in range(INBOXES):
                    client.call("attach", Attach(name=f"a{number}", takes="pull"))
            _wait_open(host)
            for number in range(rounds):
                context.progress.step("restarting the broker", number, rounds)
                seconds.append(_restart(context, host))
    except FleetTrioError as error:
        yield failed_row("G12", _TITLE, "s", str(error), goal=_GOAL)
        return
    yield row("G12", _TITLE, "s", Samples(tuple(seconds)), goal=_GOAL, fsync="FULL")


def _restart(context: Context, host: Host) -> float:
    broker = context.broker()
    broker.stop()
    wait_until("the host has lost its broker", lambda: host.broker_state() != "connected", _TIMEOUT_S)
    broker.start()  # Returns as soon as the port accepts connections, which is the last step of start-up.
    began = time.monotonic()
    _wait_open(host)
    return time.monotonic() - began


def _wait_open(host: Host) -> None:
    """Wait until all agent inboxes and the operator's are open."""
    wait_until(f"{INBOXES} open inboxes", lambda: open_inboxes(host) > INBOXES, _TIMEOUT_S, is_measured=True)
