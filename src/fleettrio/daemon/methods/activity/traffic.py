"""Sample the traffic and the queue age of this host, so that a chart has data before anyone looks at it."""

import collections
from collections.abc import Iterator

import trio

from fleettrio.daemon.runtime.executor import Executor
from fleettrio.ids import WallMs
from fleettrio.schema.activity import TrafficSample
from fleettrio.wire.kinds import MESSAGE_KINDS

INTERVAL_S, MAX_SAMPLES = 10.0, 360


class TrafficLog:
    """Holds the last hour's samples in memory. It reads counters that the metrics keep anyway."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._samples: collections.deque[TrafficSample] = collections.deque(maxlen=MAX_SAMPLES - 1)
        self._sent = self._received = 0

    async def run(self) -> None:
        """Take samples until cancelled."""
        while True:
            self._samples.append(sample := self._current())
            self._sent += sample.sent
            self._received += sample.received
            await trio.sleep(INTERVAL_S)

    def samples(self) -> list[TrafficSample]:
        return [*self._samples, self._current()]

    def _current(self) -> TrafficSample:
        outcomes, now = self._executor.outcomes, self._executor.clock.now().wall
        age_ms = max(0, now - min(self._queued_since(), default=now))
        return TrafficSample(now, sum(outcomes.latency.counts) - self._sent, outcomes.arrivals - self._received, age_ms)

    def _queued_since(self) -> Iterator[WallMs]:
        """Yield the time of the oldest message in each agent's inbox, and of each that has not reached one here."""
        gateway = self._executor.gateway
        local = gateway.roster.entities
        operators = {gateway.settings.me.human, *(one.gid for one in gateway.roster.remote_entities.named("human"))}
        for gid in local:
            if gid not in operators and (oldest := gateway.ledger.queue(gid).oldest()):
                yield oldest.arrived_at
        for row in gateway.outbox.open_rows():
            if row.gid not in local and row.gid not in operators and row.to_host and row.kind in MESSAGE_KINDS:
                yield row.ts
