"""Count each model's requests that have no outcome yet. The outbox forgets a message once it is delivered."""

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.outcome import may_get_reply
from fleettrio.core.model.rows import SentRow
from fleettrio.core.tasks.requests import name_of
from fleettrio.ids import Gid

MAX_PER_SENDER = 10_000


class RequestCounts:
    """The count informs a model and paces its wake-ups. No task depends on it, so a restart may lose the oldest."""

    def __init__(self, roster: Roster) -> None:
        self._roster = roster
        self._names: dict[Gid, dict[str, None]] = {}

    def count(self, sender: Gid) -> int:
        return len(self._names.get(sender, ()))

    def update(self, row: SentRow) -> None:
        """Apply the latest state of a message that wants a reply."""
        sender = self._roster.entities.get(row.sender)
        if sender is None or not sender.harness or row.is_head:
            return
        names = self._names.setdefault(row.sender, {})
        if may_get_reply(row):
            names[name_of(row)] = None
        else:
            names.pop(name_of(row), None)
        if len(names) > MAX_PER_SENDER:
            del names[next(iter(names))]
        elif not names:
            del self._names[row.sender]
