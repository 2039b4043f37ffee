"""A harness's reports of its subagents and background commands."""

from collections.abc import Mapping

import msgspec

from fleettrio.core.model.work_kinds import COMMAND, SUBAGENT
from fleettrio.ids import Gid
lazy from fleettrio.core.model.events import Event, WorkEnded, WorkStarted

MAX_NESTED = 256


class WorkReport(msgspec.Struct, frozen=True, kw_only=True):
    """The background work that one event mentions, by the harness's ids. Kinds are those of `WorkStarted`."""

    started: Mapping[str, str] = {}
    """The kind of each piece of work that the event's tool call has left running."""
    ended: tuple[str, ...] = ()
    """Work whose end is being reported to the model, or that it has stopped itself."""
    interim: tuple[str, ...] = ()
    """Work that reports to the model and goes on."""
    running: Mapping[str, str] | None = None
    """The kind of everything that is running, if the event lists that. It is "" if the end may never be reported."""
    unexplained: tuple[str, ...] = ()
    """The running commands of which the transcript says nothing."""
    starts_turn: bool = False
    """For a harness without hooks: whether notifying the model has started a turn."""

    def events(self, gid: Gid, turn: str, *, starts_turn: bool) -> list[Event]:
        """Translate all but `running`. The work's task gets `turn` only if this report has started it."""
        resumed = turn if starts_turn else None
        return [
            *(WorkEnded(gid, work, resumed) for work in self.ended),
            *(WorkEnded(gid, work, resumed, is_interim=True) for work in self.interim),
            *(WorkStarted(gid, work, kind, turn) for work, kind in self.started.items()),
        ]


class NestedWork:
    """The work that subagents have started. It counts as the subagent, which alone is notified of its end."""

    def __init__(self) -> None:
        self._owners: dict[str, str] = {}

    def __contains__(self, work: str) -> bool:
        return work in self._owners

    def add(self, work: str, subagent: str) -> None:
        self._owners[work] = self._owners.get(subagent, subagent)
        if len(self._owners) > MAX_NESTED:
            del self._owners[next(iter(self._owners))]

    def own(self, running: Mapping[str, str]) -> dict[str, str]:
        """Reduce a list of running work to the agent's own. A subagent that has left only commands counts as one."""
        own: dict[str, str] = {}
        for work, kind in running.items():
            owner = self._owners.get(work, work)
            if own.get(owner) != SUBAGENT:
                own[owner] = kind if owner == work else kind or COMMAND
        return own
