"""Inspect queues on the relay's own broker."""

import contextlib
from collections.abc import Mapping, Sequence

import trio

from fleettrio.core.model.tiers import Lane
from fleettrio.core.model.topology import control_queue
from fleettrio.daemon.broker.port import BrokerSession, ConsumerLocked
from fleettrio.daemon.regions.routing.bindings import RemoteBindings
from fleettrio.daemon.regions.routing.topology import outbound_queue
from fleettrio.errors import SessionLost
from fleettrio.ids import HostId
from fleettrio.schema.regions import RelayProblem

INTERVAL_S = 1.0


class QueueMonitor:
    """Counts the backlogs, and finds the queues of hosts that have moved to another region.

    Such a queue keeps receiving copies. Once it is full, the broker nacks messages although the relay delivers them.
    It may also hold unread messages, so only the operator should delete it.
    """

    def __init__(self, bindings: RemoteBindings) -> None:
        self._bindings = bindings
        self._outbound: Sequence[tuple[str, Lane]] = ()
        self._checked: set[HostId] = set()
        """Remote hosts without queues here. Each is checked once, because the broker logs every miss as an error."""
        self.backlogs: dict[tuple[str, Lane], int] = {}
        self.problems: list[RelayProblem] = []

    def watch(self, outbound: Sequence[tuple[str, Lane]]) -> None:
        """Set the outbound queues to count, which must have been declared."""
        self._outbound = outbound

    async def run(self, home: Mapping[Lane, BrokerSession]) -> None:
        """Run until cancelled. Raise `SessionLost` if an outbound queue is deleted, since its bindings go with it."""
        while True:
            await trio.sleep(INTERVAL_S)
            await self._count_backlogs(home)
            await self._find_abandoned_queues(home[Lane.CONTROL])

    async def _count_backlogs(self, home: Mapping[Lane, BrokerSession]) -> None:
        backlogs = {}
        for region, lane in self._outbound:
            queue = outbound_queue(region, lane).name
            ready = await home[Lane.CONTROL].message_count(queue)
            if ready is None:
                raise SessionLost(f"queue {queue} was deleted")
            backlogs[region, lane] = ready + home[lane].unacked_count(queue)
        self.backlogs = backlogs

    async def _find_abandoned_queues(self, broker: BrokerSession) -> None:
        remote, found = self._bindings.remote_hosts(), []
        for host in sorted(remote - self._checked):
            with contextlib.suppress(ConsumerLocked, SessionLost):  # only a diagnostic
                if await broker.message_count(control_queue(host)[0].name) is not None:
                    found.append(host)
        self._checked = remote.difference(found)
        delete = f"{broker.software.control_program} delete_queue -p VHOST QUEUE"
        self.problems = [
            RelayProblem(
                "abandoned-queues",
                f"{host} has moved to {self._bindings.region_of(host)}, but its queues on this broker still fill up",
                f"run `{delete}` for each agent.*.{host} and for control.{host}",
            )
            for host in found
        ]
