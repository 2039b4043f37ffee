"""Send a burst of large messages between two running hosts, and observe their liveness until it has arrived.

The hosts may be connected in any way: directly, through a throttled proxy or across relays.
"""

import contextlib
import dataclasses
import secrets
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from fleettrio.client.connection import CallFailed
from fleettrio.schema import Attach, Confirm, MessageView, Ping, Pull, Send
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.waiting import BOUND_S, wait_until

__all__ = ("FLOODS", "FloodCase", "FloodResult", "behind_proxy", "flood", "flood_through_proxy")

_SENDERS = 24
_PING_INTERVAL_S = 0.1


@dataclasses.dataclass(frozen=True, slots=True)
class FloodCase:
    """A number of messages, and the rate of the sender's uplink or the receiver's downlink in bits per second."""

    link: str
    count: int
    up: float | None = None
    down: float | None = None


FLOODS = {
    "unthrottled": FloodCase("unthrottled", 240),
    "uplink": FloodCase("2 Mbit/s uplink", 24, up=2e6),
    "downlink": FloodCase("2 Mbit/s downlink", 24, down=2e6),
}


@dataclasses.dataclass(slots=True)
class FloodResult:
    """What was observed during a flood."""

    sent: list[MessageView] = dataclasses.field(default_factory=list)
    """The result of each `send` call."""
    pings_ms: list[float] = dataclasses.field(default_factory=list)
    """The round-trip times of the pings that were answered while messages were still in transit."""
    problems: set[str] = dataclasses.field(default_factory=set)
    """Empty if both hosts stayed connected and online, and every message arrived once, intact and in order."""


@contextlib.contextmanager
def behind_proxy(fleet: Fleet, name: str) -> Iterator[Proxy]:
    """Restart a host with default settings, and with a proxy between it and the broker."""
    assert fleet.broker is not None
    with Proxy(fleet.broker.port) as proxy:
        fleet[name].stop()
        fleet[name].configure(fleet.uri(proxy.port), *fleet.logins[name])
        fleet[name].up()
        fleet.wait_heard()
        yield proxy


def flood_through_proxy(fleet: Fleet, case: FloodCase) -> FloodResult:
    """Flood the second of the fleet's two hosts from the first."""
    sender, receiver = fleet.hosts.values()
    with behind_proxy(fleet, (receiver if case.down else sender).name) as proxy:
        proxy.throttle(up=case.up, down=case.down)
        return flood(sender, receiver, case.count)


def flood(sender: Host, receiver: Host, count: int = 24, size: int = 256 * 1024) -> FloodResult:
    """Send `count` messages of `size` bytes from 24 concurrent clients to a new pull agent on `receiver`."""
    name, body, result = f"sink-{secrets.token_hex(3)}", b"x" * size, FloodResult()
    address = f"{name}@{receiver.name}"
    with receiver.client() as client:
        token = client.call("attach", Attach(name=name, takes="pull")).token
    wait_until(f"{sender.name} lists {address}", lambda: sender.agent(address))
    log_sizes = {host: len(host.log) for host in (sender, receiver)}

    def send(_: int) -> MessageView:
        with sender.client() as client:
            view: MessageView = client.call("send", Send(to=[address], body=body)).messages[0]
        return view

    with ThreadPoolExecutor(_SENDERS + 1) as pool:
        receiving = pool.submit(_receive, receiver, token, count, body)
        sending = pool.map(send, range(count))
        while not receiving.done():
            for host, peer in ((sender, receiver), (receiver, sender)):
                rtt_ms = _probe(host, peer, result.problems)
                if rtt_ms is not None and not receiving.done():
                    result.pings_ms.append(rtt_ms)
            time.sleep(_PING_INTERVAL_S)
        result.sent, received = list(sending), receiving.result()
    if received != sorted(view.msg_id for view in result.sent):  # ids increase in the order of acceptance
        result.problems.add(f"messages were lost, repeated or reordered: {len(set(received))} of {count} arrived")
    result.problems.update(f"{h.name} lost its session" for h, at in log_sizes.items() if "session lost" in h.log[at:])
    return result


def _receive(host: Host, token: str, count: int, body: bytes) -> list[str]:
    """Return the ids of the intact messages, once all have arrived and no more follow, or after a long silence."""
    ids: list[str] = []
    deadline = time.monotonic() + BOUND_S
    with host.client(token) as client:
        while True:
            is_waiting = len(ids) < count and time.monotonic() < deadline
            pulled = client.call("pull", Pull(wait_s=1.0 if is_waiting else 0.0))
            if pulled.messages:
                ids += [message.msg_id for message in pulled.messages if message.body == body]
                client.call("confirm", Confirm(pulled.cursor))
                deadline = time.monotonic() + BOUND_S
            elif not is_waiting:
                return ids


def _probe(host: Host, peer: Host, problems: set[str]) -> float | None:
    """Check how `host` sees the broker and `peer`, and return the round-trip time of a ping if it is answered."""
    status = host.status()
    if status.broker != "connected":
        problems.add(f"the broker link of {host.name} was {status.broker}")
    if not any(other.host == peer.name and other.status == "up" for other in status.fleet.hosts):
        problems.add(f"{host.name} saw {peer.name} offline")
    try:
        with host.client() as client:
            return float(client.call("ping", Ping(peer.name)).rtt_ms)
    except CallFailed as error:
        problems.add(f"a ping from {host.name} failed: {error.reason}")
        return None
