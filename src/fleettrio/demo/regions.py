"""The regions scenario: a stream of messages between two of three regions follows the fastest working route."""

import contextlib
import functools
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from fleettrio import schema
from fleettrio.client.connection import Client
from fleettrio.demo.narrate import Narrator, WaitTimeout
from fleettrio.demo.stage import WORKER
from fleettrio.demo.stories.common import expect_equal
from fleettrio.schema.regions import ShowRoute
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.regions import Region, RegionFleet

PROBE_S = 1.0
MAX_PROBES = 10
_SHORT_RTT_S, _LONG_RTT_S = 0.010, 0.200
_STEP_LIMIT_S = 60.0
_BURST = 10
_DIRECT, _VIA_WORLD = ["eu", "us"], ["eu", "world", "us"]


@contextlib.contextmanager
def scenario(folder: Path, narrator: Narrator, with_beta: bool) -> Iterator[list[Callable[[], None]]]:
    """Start three fully linked regions, and yield a function that runs each story."""
    regions = Region("world"), Region("eu", ["alpha"], parent="world"), Region("us", ["beta"], parent="world")
    settings = {"cost_aware": True, "probe_s": PROBE_S}
    with contextlib.ExitStack() as stack:
        with narrator.progress("starting a broker and five daemons"):
            broker = stack.enter_context(BrokerNode(folder / "broker"))
            fleet = RegionFleet(broker, *regions, links=[("eu", "us")], settings=settings, folder=folder)
            stack.enter_context(fleet)
        narrator.say("The regions eu, world and us each have a virtual host and a relay. alpha is in eu, beta in us.")
        for region in _DIRECT:
            fleet.proxy(region, "world").delay(_SHORT_RTT_S / 2)
        narrator.say("A proxy adds 10 ms to the round trip on each link to world. Links are probed every second.")
        token = fleet["beta"].ok("attach", "--name", "worker", "--json").json()["token"]
        narrator.until(f"alpha to learn of {WORKER}", lambda: fleet["alpha"].agent(WORKER), _STEP_LIMIT_S)
        if not with_beta:
            fleet["beta"].stop()
        yield [functools.partial(story, fleet, token, narrator) for story in STORIES]
        narrator.title("Stopping the daemons and broker")


def direct(fleet: RegionFleet, token: str, narrator: Narrator) -> None:
    """Routing: messages take the direct link while it is the fastest"""
    with _traffic(fleet, token, narrator, _DIRECT, _STEP_LIMIT_S):
        narrator.say(f"alpha sends numbered messages to {WORKER}")
    _show(fleet, narrator, "regions")


def slow_link(fleet: RegionFleet, token: str, narrator: Narrator) -> None:
    """Latency: traffic moves from a 200 ms link to two 10 ms links within ten probes, in order"""
    with _traffic(fleet, token, narrator, _VIA_WORLD, MAX_PROBES * PROBE_S):
        narrator.say("the round trip on the link between eu and us rises to 200 ms")
        fleet.proxy("eu", "us").delay(_LONG_RTT_S / 2)
    _show(fleet, narrator, "regions", "route", "beta")


def cut_link(fleet: RegionFleet, token: str, narrator: Narrator) -> None:
    """Failover: when a link is cut, traffic takes the slow link and nothing is lost"""
    with _traffic(fleet, token, narrator, _DIRECT, _STEP_LIMIT_S):
        narrator.say("the link between world and us is cut")
        fleet.proxy("world", "us").refuse()
    _show(fleet, narrator, "regions", "--relay", "us-relay")


def restored_link(fleet: RegionFleet, token: str, narrator: Narrator) -> None:
    """Recovery: when the link is back, traffic returns to it"""
    with _traffic(fleet, token, narrator, _VIA_WORLD, _STEP_LIMIT_S):
        narrator.say("the link between world and us is restored")
        fleet.proxy("world", "us").forward()


@contextlib.contextmanager
def _traffic(fleet: RegionFleet, token: str, narrator: Narrator, route: list[str], limit_s: float) -> Iterator[None]:
    """Send messages from before the block until after `route` is chosen. Check their order and the last one's path."""
    sent: list[str] = []
    path = " > ".join(route)
    with fleet["alpha"].client() as alpha, fleet.relay("eu").client() as relay, fleet["beta"].client(token) as worker:

        def send(count: int) -> None:
            for _ in range(count):
                result = alpha.call("send", schema.Send(to=[WORKER], body=b"%d" % len(sent)))
                sent.append(result.messages[0].msg_id)

        def is_routed() -> bool:
            send(1)
            return bool(relay.call("regions_route", ShowRoute("beta")).path == route)

        send(_BURST)
        yield
        started = time.monotonic()
        try:
            narrator.until(f"the route {path}", is_routed, limit_s)
            narrator.passed(f"the route is {path} after {time.monotonic() - started:.1f} s")
            send(_BURST)
        except WaitTimeout:
            _receive(worker, len(sent), narrator)  # leave nothing for the next story
            raise
        expect_equal("received messages", _receive(worker, len(sent), narrator), sent)
        narrator.passed(f"all {len(sent)} messages arrived once and in order")
        narrator.until(f"the trace to show {path}", lambda: _relays(alpha, sent[-1]) == route, _STEP_LIMIT_S)
        narrator.passed(f"the trace of {narrator.id(sent[-1][-8:])} shows the relays {path}")


def _receive(worker: Client, count: int, narrator: Narrator) -> list[str]:
    received: list[str] = []

    def has_all() -> bool:
        pulled = worker.call("pull", schema.Pull(limit=200, wait_s=1))
        if pulled.messages:
            worker.call("confirm", schema.Confirm(pulled.cursor))
        received.extend(message.msg_id for message in pulled.messages)
        return len(received) >= count

    narrator.until(f"{count} messages to reach {WORKER}", has_all, _STEP_LIMIT_S)
    return received


def _relays(client: Client, msg_id: str) -> list[str]:
    """Return the regions on the last route that a message was sent along, according to their relays' journals."""
    journal = client.call("trace", schema.Trace(msg_id, local=False)).journal
    hops = [line for line in journal if line.what == "relayed" and line.msg_id == msg_id]
    return list(dict.fromkeys(hop.reason for hop in hops if hop.detail == hops[-1].detail))


def _show(fleet: RegionFleet, narrator: Narrator, *command: str) -> None:
    result = fleet["alpha"].ok(*command)
    narrator.say(result.command)
    for line in result.text.splitlines():
        narrator.say(f"  {line}")


STORIES = (direct, slow_link, cut_link, restored_link)
