"""Flow control for one lane: limit the unconfirmed bytes, and queue the rest by tier.

Bytes in a socket's buffer can be neither overtaken nor withdrawn. The window keeps that part small.

Invariants:
1. Higher tiers are written first, and each tier keeps its order. `LIVENESS` never waits for the window.
2. The backlog is bounded. Telemetry makes room by evicting its oldest messages; other tiers refuse the newest.
3. Progress is a publish result, or the transmission of bytes that the next result depends on.
"""

import math
from collections import deque
from collections.abc import Iterable

from fleettrio.core.fleet.link import CONFIRM_LIMIT_S
from fleettrio.core.model.tiers import Lane, Tier
from fleettrio.daemon.broker.port import BrokerSession, PublishResult, PublishStatus, RawPublish, Traffic
from fleettrio.ids import Seconds

_MIB = 1024 * 1024
DIRECT_QUEUE_S, SSH_QUEUE_S = 0.2, 1.0
"""The `queue_s` of the data lane. An ssh link allows more, because it puts the control lane first."""
WINDOW_BYTES = {Lane.CONTROL: _MIB // 4, Lane.DATA: _MIB}
_MAX_GROWN_BYTES = 4 * _MIB
BACKLOG_BYTES = {
    Tier.LIVENESS: _MIB,
    Tier.CONTROL: 16 * _MIB,
    Tier.TELEMETRY: _MIB,
    Tier.BULK: 128 * _MIB,
    Tier.FILES: 16 * _MIB,
}
BACKLOG_MESSAGES = 16_384
_OVERHEAD = 768
"""The approximate size of a message's headers and frames."""


class PublishWindow:
    """Writes signed messages to `broker`, with at most `limit` bytes, or one larger message, unconfirmed."""

    def __init__(self, broker: BrokerSession, limit: int, *, queue_s: float = 0.0) -> None:
        """The window grows to what the broker has recently settled in `queue_s`, so that it fills a fast link."""
        self.progress_at = Seconds(-math.inf)
        self._broker = broker
        self._limit = limit
        self._queue_s = queue_s
        self._settled_bytes, self._settled_at = 0.0, -math.inf
        self._backlog = {tier: deque[RawPublish]() for tier in sorted(Tier, reverse=True)}
        self._backlog_bytes = dict.fromkeys(Tier, 0)
        self._unconfirmed: dict[int, int] = {}
        """Sizes by publish id."""
        self._unconfirmed_bytes = 0
        self._busy_since = Seconds(0.0)
        self._sample: Traffic | None = None
        self._sent_since_result = 0

    @property
    def is_busy(self) -> bool:
        return bool(self._unconfirmed)

    def stalled_s(self, now: Seconds) -> float:
        """Return how long the unconfirmed messages have made no progress."""
        return now - max(self.progress_at, self._busy_since) if self._unconfirmed else 0.0

    def publish(self, messages: Iterable[tuple[Tier, RawPublish]], now: Seconds) -> list[int]:
        """Write or queue the messages. Return the ids of those that were refused or evicted."""
        for tier, message in messages:
            self._backlog[tier].append(message)
            self._backlog_bytes[tier] += len(message.body)
        self._write(now)
        dropped: list[int] = []
        for tier, queue in self._backlog.items():
            while self._backlog_bytes[tier] > BACKLOG_BYTES[tier] or len(queue) > BACKLOG_MESSAGES:
                message = queue.popleft() if tier is Tier.TELEMETRY else queue.pop()
                self._backlog_bytes[tier] -= len(message.body)
                dropped += message.members or [message.id]
        return dropped

    def settle(self, results: Iterable[PublishResult], now: Seconds) -> None:
        """Use the room that these results free. Those caused by a closing connection free none."""
        before = self._unconfirmed_bytes
        for result in results:
            if result.status is not PublishStatus.UNKNOWN or result.detail == PublishStatus.UNAVAILABLE:
                self._unconfirmed_bytes -= self._unconfirmed.pop(result.id, 0)
                self.progress_at, self._sent_since_result, self._sample = now, 0, None
        self._settled_bytes, self._settled_at = self._recent_bytes(now) + before - self._unconfirmed_bytes, now
        self._write(now)

    def _recent_bytes(self, now: Seconds) -> float:
        """Return about what the last second has settled."""
        return self._settled_bytes * math.exp(self._settled_at - now)

    def poll(self, now: Seconds) -> None:
        """Measure the progress in bytes. Call this several times a second while the window is busy."""
        if not self._unconfirmed:
            return
        before, traffic = self._sample, self._broker.traffic
        self._sample = traffic
        if before is not None and traffic.sent > before.sent:
            # A hung broker's kernel still acknowledges new data, so only one message's worth of a backlog counts.
            if before.unsent and self._sent_since_result < max(self._unconfirmed.values()):
                self.progress_at = now
            self._sent_since_result += traffic.sent - before.sent
        if not traffic.unsent and self.stalled_s(now) >= CONFIRM_LIMIT_S:
            # These messages have left this host. A queue that never confirms them must not block all other queues.
            self._unconfirmed.clear()
            self._unconfirmed_bytes = 0
            self._write(now)

    def withdraw(self) -> list[int]:
        """Empty the backlog and return the ids of its messages, which were never written."""
        messages = [message for queue in self._backlog.values() for message in queue]
        ids = [each for message in messages for each in message.members or [message.id]]
        for tier, queue in self._backlog.items():
            queue.clear()
            self._backlog_bytes[tier] = 0
        return ids

    def _write(self, now: Seconds) -> None:
        if not self._unconfirmed:
            self._busy_since = now
        batch = []
        size_limit = max(self._limit, min(self._queue_s * self._recent_bytes(now), _MAX_GROWN_BYTES))
        for tier, queue in self._backlog.items():
            limit = math.inf if tier is Tier.LIVENESS else size_limit
            while queue:
                size = len(queue[0].body) + _OVERHEAD
                if self._unconfirmed and self._unconfirmed_bytes + size > limit:
                    break
                batch.append(message := queue.popleft())
                self._backlog_bytes[tier] -= len(message.body)
                self._unconfirmed[message.id] = size
                self._unconfirmed_bytes += size
            if queue:
                break
        if batch:
            self._broker.publish(batch)
