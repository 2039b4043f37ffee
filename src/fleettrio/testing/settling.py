"""Wait until the work in flight between test hosts is done. Everything is observed through their sockets."""

import contextlib
import itertools
import re
from collections.abc import Callable, Iterable

from fleettrio._util.versions import predates
from fleettrio.client.connection import CallFailed, Client, ConnectionLost, DaemonMissing
from fleettrio.schema import Empty, HostView, Inbox, Ping, Status
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import BOUND_S, HostTrouble, wait_until

__all__ = ("Pending", "is_frozen", "settle", "statuses", "wait_done", "wait_reachable")

_SAMPLE = re.compile(r"^fleettrio_(\S+) (\S+)$", re.MULTILINE)
_COMMITS = "store_commits_total"


class Pending(HostTrouble):
    """A wait timed out. `work` has a host's name and what it had yet to do."""

    def __init__(self, error: HostTrouble, work: list[tuple[str, str]]) -> None:
        super().__init__(f"{error}; still pending: {'; '.join(f'{host}: {what}' for host, what in work)}")
        self.work = work


def settle(fleet: Iterable[Host], limit_s: float = BOUND_S) -> None:
    """Wait until the running hosts have no pending commit, confirm or receipt, and their control queues are empty.

    Raises `Pending` after `limit_s`. This does not wait for agents, timers, presence or the bridge, nor for a message
    that is still in an inbox queue at the broker: wait for its state first. Of an earlier release's work, only its
    commits and its control queue are seen.
    """
    hosts = list(fleet)
    wait_done("the fleet settles", lambda: _unsettled(hosts), limit_s)


def wait_reachable(host: Host, name: str, fleet: Iterable[Host], limit_s: float = BOUND_S) -> None:
    """Wait until the hosts of `fleet` that are in contact with `host` list its agent `name`, and its inbox exists."""
    address = f"{name}@{host.name}"
    others = [other for other in fleet if other is not host]

    def unreachable() -> list[tuple[str, str]]:
        own = host.status()
        agent = next((agent for agent in own.fleet.agents if agent.address == address), None)
        if agent is None or own.broker != "connected":
            return []
        if agent.inbox == "opening":
            return [(host.name, "inbox")]
        return [
            (other.name, "roster entry")
            for other, status in statuses(other for other in others if not is_frozen(other)).items()
            if status.broker == "connected"
            and any(view.status == "up" for view in _mutual_views(own, status))
            and (agent.gid, agent.takes, {*agent.groups})
            not in [(seen.gid, seen.takes, {*seen.groups}) for seen in status.fleet.agents]
        ]

    wait_done(f"{address} is reachable", unreachable, limit_s)


def wait_done(what: str, find_work: Callable[[], list[tuple[str, str]]], limit_s: float = BOUND_S) -> None:
    """Poll `find_work` until it returns nothing. Raises `Pending` with its last result after `limit_s`."""
    work: list[tuple[str, str]] = []

    def is_done() -> bool:
        work[:] = find_work()
        return not work

    try:
        wait_until(what, is_done, limit_s)
    except HostTrouble as error:
        raise Pending(error, work) from None


def statuses(hosts: Iterable[Host]) -> dict[Host, Status]:
    """Return the status of each host whose daemon accepts connections. A frozen one makes this block."""
    found = {}
    for host in hosts:
        with contextlib.suppress(DaemonMissing, ConnectionLost):
            found[host] = host.status()
    return found


def is_frozen(host: Host) -> bool:
    return host.is_frozen


def _unsettled(hosts: list[Host]) -> list[tuple[str, str]]:
    """Ping between all hosts, which must be idle before and after that, and commit nothing meanwhile.

    A ping and its response follow everything that is already in the two control queues.
    """
    running = statuses(host for host in hosts if not is_frozen(host))
    if silent := [(host.name, "response") for host in hosts if host.is_up and host not in running]:
        return silent
    pairs = [(a, b) for a, b in itertools.permutations(running, 2) if _mutual_views(running[a], running[b])]
    with contextlib.ExitStack() as stack:
        clients = {host: stack.enter_context(host.client()) for host in running}
        before = {host: _metrics(client) for host, client in clients.items()}
        if work := _pending(before, pairs):
            return work
        for host, peer in pairs:
            try:
                clients[host].call("ping", Ping(peer.name))
            except CallFailed as error:
                return [(host.name, f"ping to {peer.name} ({error.reason})")]
        after = {host: _metrics(client) for host, client in clients.items()}
    busy = [(host.name, "commit") for host in running if before[host].get(_COMMITS) != after[host].get(_COMMITS)]
    return _pending(after, pairs) or busy


def _mutual_views(one: Status, other: Status) -> list[HostView]:
    """Return two hosts' views of each other, or nothing unless they use a broker and accept each other's messages."""
    views = [
        view
        for viewer, viewed in ((one, other), (other, one))
        for view in viewer.fleet.hosts
        if view.host == viewed.host and viewer.broker != "standalone"
        if view.trusted and view.status != "bridged" and not (view.refuses_us or view.we_refuse)
    ]
    return views if len(views) == 2 else []


def _metrics(client: Client) -> dict[str, float]:
    client.call("inbox", Inbox(limit=1))  # a read commits the deferred writes at once
    if predates(client.welcome.version, "0.2"):  # it has no metrics
        return {}
    return {name: float(value) for name, value in _SAMPLE.findall(client.call("metrics", Empty()).text)}


def _pending(metrics: dict[Host, dict[str, float]], pairs: list[tuple[Host, Host]]) -> list[tuple[str, str]]:
    gauges = [
        *((host, "store_pending_transactions", "commit") for host in metrics),
        *((host, "pending_confirms", "confirm") for host in metrics),
        *((host, f'peer_pending_receipts{{peer="{peer.name}"}}', f"receipt for {peer.name}") for host, peer in pairs),
    ]
    return [(host.name, what) for host, gauge, what in gauges if metrics[host].get(gauge)]
