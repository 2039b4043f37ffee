"""Decide which messages of a batch share one AMQP message. `daemon.broker.bundles` separates them again.

Invariants:
1. No message waits for others, and those for one inbox keep their order.
2. Only small, persistent messages with nearly the same expiry are bundled.
3. A bundle's host is online on this broker, and its release is not below the floor.
4. The broker counts a bundle as one message. A full inbox therefore gets none, and a host gets no more while
   `MAX_IN_TRANSIT` bundled messages await its receipt.
"""

from collections.abc import Callable, Sequence

from fleettrio._accel import MAX_MEMBERS
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Publish
from fleettrio.core.model.rows import Key, SentRow, SentState
from fleettrio.ids import HostId, Now
from fleettrio.wire.kinds import Kind

MIN_MEMBERS = 4
MAX_BODY = 4_096
MAX_IN_TRANSIT = 4_096
MAX_EXPIRY_GAP_MS = 10_000
_KINDS = frozenset({Kind.SEND, Kind.REPLY})
_IN_TRANSIT = frozenset(
    {SentState.ACCEPTED, SentState.WRITTEN, SentState.OUTCOME_UNKNOWN, SentState.CONFIRMED, SentState.UNKNOWN}
)


class Bundler:
    """Groups the publishes of one host."""

    def __init__(self, roster: Roster, find_sent: Callable[[Key], SentRow | None]) -> None:
        self._roster = roster
        self._find_sent = find_sent
        self._in_transit: dict[HostId, dict[Key, int]] = {}
        """The sizes of each host's recent bundles, by the key of the last member."""

    def group(self, batch: Sequence[Publish], now: Now) -> list[list[int]]:
        """Return the indexes of the messages in each AMQP message, in the order in which to publish them."""
        groups = []
        for group in _candidates(batch):
            if len(group) >= MIN_MEMBERS and self._reserve(batch[group[-1]].sent[0], len(group), now):
                groups.append(group)
            else:
                groups += [[index] for index in group]
        return sorted(groups)

    def _reserve(self, last: SentRow, count: int, now: Now) -> bool:
        """Count a bundle as in transit, or return False if its recipient may not get it."""
        roster = self._roster
        host = last.to_host
        entity = roster.remote_entities.get(last.gid)
        if entity is None or entity.full or host not in roster.on_this_broker:
            return False
        if roster.is_offline(host, now.wall) or roster.outdated(host, now.wall):
            return False
        sizes = self._in_transit.setdefault(host, {})
        if sum(sizes.values()) + count > MAX_IN_TRANSIT:
            for key in [*sizes]:
                if (row := self._find_sent(key)) is None or row.state not in _IN_TRANSIT:
                    del sizes[key]
            if sum(sizes.values()) + count > MAX_IN_TRANSIT:
                return False
        sizes[last.key] = count
        return True


def _candidates(batch: Sequence[Publish]) -> list[list[int]]:
    """Group the messages by invariants 1 and 2."""
    groups: list[list[int]] = []
    growing: dict[str, tuple[list[int], int]] = {}
    for index, publish in enumerate(batch):
        envelope = publish.envelope
        if envelope.kind not in _KINDS or len(publish.body) > MAX_BODY or not publish.sent:
            growing.clear()  # it may be a broadcast, which no later message may overtake
            groups.append([index])
            continue
        group, expires_at = growing.get(envelope.to) or ([], 0)
        if 0 < len(group) < MAX_MEMBERS and abs(envelope.expires_at - expires_at) <= MAX_EXPIRY_GAP_MS:
            group.append(index)
        else:
            groups.append([index])
            growing[envelope.to] = groups[-1], envelope.expires_at
    return groups
