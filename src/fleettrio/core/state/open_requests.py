"""The sent requests that may have been delivered and still await their reply (`core.receipts.follow`).

Most messages want a reply and many never get one, so only their ids are kept, and at most `MAX_REQUESTS` of them. The
recipient that owes the most loses its oldest first. The index may list a request that is no longer open, because its
users load the rows.
"""

import itertools

from fleettrio.core.model.kinds import ENDS_ELSEWHERE
from fleettrio.core.model.rows import Key, SentRow, SentState
from fleettrio.ids import Gid, HostId, MsgId

FOLLOW_MS = 14 * 86_400_000
"""How long after it was sent a request is followed."""
MAX_REQUESTS = 16_384
MAY_BE_DELIVERED = frozenset({SentState.INJECTED, SentState.DRAINED, SentState.UNCONFIRMED})


def awaits_reply(row: SentRow) -> bool:
    """Return whether a request may have been delivered, and has neither a reply nor the news that none will come."""
    is_unanswered = row.wants_reply and not row.answered_by and not row.answer
    return is_unanswered and row.state in MAY_BE_DELIVERED and row.kind not in ENDS_ELSEWHERE


class OpenRequests:
    """The sender of each open request, by host, recipient and id."""

    def __init__(self) -> None:
        self._hosts: dict[HostId, dict[Gid, dict[MsgId, Gid]]] = {}
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def update(self, row: SentRow) -> bool:
        """Add or remove a request. Return whether it is the first for its host."""
        if not awaits_reply(row):
            self.discard(row.to_host, row.key)
            return False
        is_first = row.to_host not in self._hosts
        senders = self._hosts.setdefault(row.to_host, {}).setdefault(row.gid, {})
        self._count += row.msg_id not in senders
        senders[row.msg_id] = row.sender
        if self._count > MAX_REQUESTS:
            self._make_room()
        return is_first

    def discard(self, host: HostId, key: Key) -> None:
        if (recipients := self._hosts.get(host)) and (senders := recipients.get(key[1])) and senders.pop(key[0], None):
            self._count -= 1

    def _make_room(self) -> None:
        senders = max((each for recipients in self._hosts.values() for each in recipients.values()), key=len)
        for msg_id in [*itertools.islice(senders, len(senders) // 16 + 1)]:
            del senders[msg_id]
            self._count -= 1

    def prune(self, host: HostId) -> bool:
        """Forget the recipients on `host` that owe nothing, and return whether any is left."""
        if recipients := {gid: senders for gid, senders in self._hosts.pop(host, {}).items() if senders}:
            self._hosts[host] = recipients
        return bool(recipients)

    def hosts(self) -> list[HostId]:
        return [*self._hosts]

    def recipients(self, host: HostId) -> list[Gid]:
        """Return the entities on `host` that owe a reply."""
        return [gid for gid, senders in self._hosts[host].items() if senders] if host in self._hosts else []

    def is_owed_by(self, host: HostId, gid: Gid) -> bool:
        return bool(self._hosts.get(host, {}).get(gid))

    def keys(self, host: HostId) -> list[Key]:
        return [(msg_id, gid) for gid, senders in self._hosts.get(host, {}).items() for msg_id in senders]

    def sender_of(self, host: HostId, key: Key) -> Gid | None:
        return self._hosts.get(host, {}).get(key[1], {}).get(key[0])
