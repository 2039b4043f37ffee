"""Rest a pool member that fails task after task for no known reason. It would otherwise fail most of a batch.

Rules:
1. After `MAX_FAILURES` in a row it is *suspect*. It rests for `FIRST_REST_MS`, and then gets one task as a trial. Each
   failed trial makes the rest four times as long. An answer, or `resume` on this host, clears it.
2. It rests only while another member *works*, since the tasks may be at fault. That member is not suspect, and either
   is busy with a task or has answered its last one. It may be at a limit or offline for now.
3. An outage, an interrupt and a refusal that is about the task do not count.
4. Nor does a failure once a later task has been answered. The replies of a worker's batch overtake its failures.
"""

import itertools

import msgspec

from fleettrio.core.control.claims import CLAIMED_BY
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model import outage
from fleettrio.core.model.actions import Action, RecordSetting
from fleettrio.core.model.endings import INTERRUPTED
from fleettrio.core.model.outcome import Outcome, may_get_reply, outcome_of
from fleettrio.core.model.rows import NOT_FRESH, SentRow, Source
from fleettrio.core.state.outcomes import is_open
from fleettrio.ids import Gid, MsgId, Now, WallMs
from fleettrio.wire.files import FILES_QUOTA

SETTING = "pool-standings"
"""Key of the store setting that holds the standings while a member is suspect."""
MAX_FAILURES = 3
FIRST_REST_MS, MAX_REST_MS = 600_000, 8 * 3_600_000
DELIVERY_S, WORK_S = 10.0, 1_800.0
"""How long a task counts as work before and after its delivery. Not every member reports the end of a task."""
_MAX_TASKS, _MAX_MEMBERS = 8, 4_096
_EXCUSED = frozenset({*outage.REASONS, INTERRUPTED, FILES_QUOTA, CLAIMED_BY, NOT_FRESH, "stale-dropped"})


class Standing(msgspec.Struct, frozen=True, omit_defaults=True):
    """A member's results with this host's tasks. Without failures, it has answered its last task."""

    failures: int = 0
    """In a row."""
    rest_ms: int = 0
    until: WallMs = WallMs(0)
    """When a suspect gets its next trial."""
    pool: str = ""
    reason: str = ""
    """The last two are those of the task that it failed last."""


class _Task(msgspec.Struct):
    number: int
    """In the order of handing out."""
    until: float = 0.0
    """Until when it counts as work."""


class Rests:
    """Keeps each member's standing."""

    def __init__(self, roster: Roster, stored: str) -> None:
        self._roster = roster
        try:
            self._standings = msgspec.json.decode(stored or "{}", type=dict[Gid, Standing])
        except msgspec.DecodeError:
            self._standings = {}
        self._stored = stored
        self._has_changed = False
        self._tasks: dict[Gid, dict[MsgId, _Task]] = {}
        """The tasks of each member that have no result yet."""
        self._numbers = itertools.count(1)
        self._answered: dict[Gid, int] = {}
        """For each of those members, the highest number of a task that it has answered."""

    def is_suspect(self, gid: Gid) -> bool:
        return gid in self._standings and self._standings[gid].failures >= MAX_FAILURES

    def before_trial(self, gid: Gid, now: Now) -> Standing | None:
        """Return the standing of a suspect that rests if another member works."""
        standing = self._standings.get(gid)
        return standing if standing and standing.until - standing.rest_ms <= now.wall < standing.until else None

    def is_busy(self, gid: Gid, now: Now) -> bool:
        return any(now.mono < task.until for task in self._tasks.get(gid, {}).values())

    def holders(self) -> list[Gid]:
        """Return the members that have a task without a result."""
        return [*self._tasks]

    def has_answered(self, gid: Gid) -> bool:
        return gid in self._standings and not self._standings[gid].failures

    def on_task_changed(self, row: SentRow, now: Now) -> None:
        """Count the result of a member's task, once."""
        tasks = self._tasks.setdefault(row.gid, {})
        if is_open(row) or (row.wants_reply and may_get_reply(row)):
            task = tasks.get(row.msg_id) or tasks.setdefault(row.msg_id, _Task(next(self._numbers)))
            task.until = now.mono + (DELIVERY_S if is_open(row) else WORK_S)
            if len(tasks) > _MAX_TASKS and len(tasks) > _MAX_TASKS + self._room(row.gid):
                del tasks[next(iter(tasks))]
        elif ended := tasks.pop(row.msg_id, None):
            outcome, is_latest = outcome_of(row), ended.number > self._answered.get(row.gid, 0)
            if outcome in (Outcome.ANSWERED, Outcome.DELIVERED):
                self._set(row.gid, Standing())
                if is_latest:
                    self._answered[row.gid] = ended.number
            elif is_latest and outcome not in (Outcome.CANCELLED, Outcome.EXPIRED) and not _is_excused(row):
                self._set(row.gid, _after_failure(self._standings.get(row.gid, Standing()), row, now))
        if not tasks:
            del self._tasks[row.gid]
            self._answered.pop(row.gid, None)

    def clear(self, gid: Gid) -> list[Action]:
        """Forget a member's failures, because the operator has resumed it."""
        if not self.has_answered(gid) and self._standings.pop(gid, None) is not None:
            self._has_changed = True
        return self.record()

    def record(self) -> list[Action]:
        """Store the standings if they have changed. If that fails, the rest is learnt again after a restart."""
        if not self._has_changed:
            return []
        self._has_changed = False
        text = msgspec.json.encode(self._standings).decode() if any(map(self.is_suspect, self._standings)) else ""
        before, self._stored = self._stored, text
        return [RecordSetting(SETTING, text)] if text != before else []

    def _room(self, gid: Gid) -> int:
        return entity.room if (entity := self._roster.find(gid)) else 0

    def _set(self, gid: Gid, standing: Standing) -> None:
        if standing == self._standings.get(gid):
            return
        if len(self._standings) >= _MAX_MEMBERS or standing.failures == MAX_FAILURES:
            self._standings = {known: each for known, each in self._standings.items() if self._roster.knows(known)}
        self._standings[gid], self._has_changed = standing, True


def _is_excused(row: SentRow) -> bool:
    return row.reason in _EXCUSED or row.said_by is Source.OWN


def _after_failure(before: Standing, row: SentRow, now: Now) -> Standing:
    failures, rest_ms = before.failures + 1, before.rest_ms
    if failures >= MAX_FAILURES and now.wall >= before.until:
        rest_ms = min(4 * rest_ms or FIRST_REST_MS, MAX_REST_MS)
    return Standing(failures, rest_ms, WallMs(rest_ms and now.wall + rest_ms), row.pool, row.reason)
