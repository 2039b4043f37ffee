"""Decide which queued messages may reach a model in one turn.

Rules:
1. The last message of a turn answers its tasks. The results and wake-ups of a waiting task therefore share a turn with
   nothing else.
2. A transport writes several messages at once only if all are results: replies, or notices that none will come.
3. A message that needs another turn keeps its sender's later ones waiting, unless it is one of the gateway's notices.
"""

from collections.abc import Iterable, Iterator, Sequence

from fleettrio.core.inbound.gate import Gate
from fleettrio.core.model.rows import InboxRow
from fleettrio.ids import Gid
from fleettrio.wire.kinds import Kind


def is_result(row: InboxRow) -> bool:
    """Return whether a message is a reply, or the notice that none will come."""
    return row.re is not None and row.when == "idle" and not row.wants_reply and row.kind in (Kind.REPLY, Kind.SEND)


def is_unsolicited(row: InboxRow) -> bool:
    """Return whether a message would begin a turn for its own host. A reply or notice does for whoever had asked."""
    return bool(row.wants_reply or not (row.kind == Kind.REPLY or row.re or row.subject))


class SharedTurn:
    """The messages of one turn. Unless that turn `has_begun`, its first message decides which tasks it continues."""

    def __init__(self, gate: Gate, *, has_begun: bool = False, only_results: bool = False) -> None:
        self._gate = gate
        self._has_begun = has_begun
        self._only_results = only_results

    def filter(self, rows: Iterable[InboxRow], chosen: Sequence[InboxRow]) -> Iterator[InboxRow]:
        """Yield the rows that may join those in `chosen`, which the caller extends meanwhile."""
        blocked: set[tuple[Gid, str]] = set()
        for row in rows:
            if (row.sender, row.when) in blocked:
                continue
            if self._fits(row, chosen):
                yield row
            elif not row.subject:
                blocked.add((row.sender, row.when))

    def _fits(self, row: InboxRow, chosen: Sequence[InboxRow]) -> bool:
        if self._only_results and not is_result(row):
            return False
        if self._has_begun:
            return not self._gate.tasks_of(row)
        return not chosen or self._gate.tasks_of(row) == self._gate.tasks_of(chosen[0])
