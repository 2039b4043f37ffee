"""Schedule drift checks, which detect changes to a recipient's worktree since a message was written.

Invariants:
1. The check runs at each delivery attempt, never earlier. For push delivery, the delivery task runs it between the
   transport's readiness check and the `injecting` commit (`AgentReserved.drift`). For pull delivery, it runs before the
   message is offered.
2. A result is valid only for the attempt that requested it.
3. Each entity has at most one check running, which covers all messages that could be offered. Messages that arrive
   during a check wait for the next one.
4. A reply that a call is waiting for is returned immediately, without a check.
5. With `onStale = drop`, a stale message fails undelivered and its sender receives the reason.
"""

import contextlib
from collections.abc import Iterator, Sequence

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.gate import Decision, End, NeedsDriftCheck
from fleettrio.core.model.actions import Action, CheckDrift
from fleettrio.core.model.drift import Drift
from fleettrio.core.model.events import DriftChecked
from fleettrio.core.model.rows import InboxRow, InboxState, Key
from fleettrio.ids import Gid, Now

STALE_DROPPED = "stale-dropped"


def drop_if_stale(row: InboxRow, drift: Drift | None) -> End | None:
    """Return a decision to fail the message if it is stale and its sender asked for stale messages to be dropped."""
    if drift is None or not drift.is_stale or row.on_stale != "drop":
        return None
    return End(InboxState.FAILED, STALE_DROPPED, drift.note)


class DriftChecks:
    """Tracks the drift checks that pull and hook calls are waiting for."""

    def __init__(self, roster: Roster) -> None:
        self._roster = roster
        self._running: set[Gid] = set()
        self._results: dict[Key, Drift | None] = {}

    def check(self, row: InboxRow, now: Now) -> Decision | None:
        """Require a drift check for `row`, or apply the result if there is one. This is a `Gate` policy."""
        key = row.key
        if key in self._results:
            return drop_if_stale(row, self._results[key])
        entity = self._roster.entities.get(row.gid)
        return NeedsDriftCheck() if row.has_causal and entity is not None and entity.cwd else None

    def request(self, gid: Gid, rows: Sequence[InboxRow]) -> list[Action]:
        """Start a drift check for `rows`, unless one is already running for `gid`."""
        if gid in self._running:
            return []
        self._running.add(gid)
        return [CheckDrift(gid, tuple(rows))]

    def is_running(self, gid: Gid) -> bool:
        return gid in self._running

    @contextlib.contextmanager
    def using(self, event: DriftChecked) -> Iterator[None]:
        """Make the results of a finished check available for the duration of the `with` block."""
        self._running.discard(event.gid)
        self._results = dict(event.found)
        try:
            yield
        finally:
            self._results = {}

    @property
    def has_results(self) -> bool:
        return bool(self._results)

    def note(self, row: InboxRow) -> str:
        """Return the drift warning to deliver with `row`, or "" if there is none."""
        drift = self._results.get(row.key)
        return drift.note if drift else ""
