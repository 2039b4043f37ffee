"""Turn what an agent's hooks say about background work into the core's events. No I/O.

The core stores each task's work, so nothing here has to survive a restart. Rules:

1. Work begins with the tool call that leaves it running, or else when the harness first lists it. A command in the
   first list that this daemon sees is an old server, unless the transcript or a missed tool call says otherwise.
2. Work ends for its task when the model is told. If it is merely missing from the list at the end of a turn, its
   notification may still be queued. It then ends after that turn, and the task gets another one either way.
3. Only a notification that starts a turn gives that turn to the task. Otherwise the turn belongs to something else.
4. If only the harness's files show that a subagent has ended, the model may end its next turn without having been told.
   The subagent then counts once more, which gives that turn's task another one.
"""

from collections.abc import Collection

from fleettrio.core.model.events import Event, WorkEnded, WorkStarted
from fleettrio.core.model.work_kinds import COMMAND, SUBAGENT
from fleettrio.daemon.hooks.turn_tracker import Step
from fleettrio.ids import Gid
from fleettrio.integrations.harnesses.dialect import EventType, HookEvent
from fleettrio.integrations.harnesses.work import NestedWork

_EARLIER_TURN = "-"
"""Names no turn, so that the core remembers the work without giving it to a task."""


class BackgroundWork:
    """The subagents and background commands of one agent."""

    def __init__(self, gid: Gid) -> None:
        self._gid = gid
        self._nested = NestedWork()
        self.untold: set[str] = set()
        """The subagents of rule 4."""
        self._repeated: set[str] = set()
        self._has_list = False
        self._saw_start = False
        """Whether this daemon has seen the first turn of what the agent is doing from its beginning."""

    def observe_subagent(self, event: HookEvent) -> None:
        """Apply an event of one of the agent's subagents."""
        for work in event.work.started if event.work else ():
            self._nested.add(work, event.subagent)

    def observe(self, event: HookEvent, step: Step, *, is_saved: bool = False) -> list[Event]:
        """Return the events that precede the end of the turn. `is_saved` says that the hook found no daemon."""
        gid, report = self._gid, event.work
        starts_turn = event.kind is EventType.PROMPT and not (step.is_late or step.joins)
        if starts_turn and not step.is_queued:
            self._saw_start = report is None and not is_saved
        self._has_list |= event.is_new and event.kind is EventType.SESSION_STARTED
        if report is None:
            return []
        events = report.events(gid, step.turn, starts_turn=starts_turn)
        self.untold -= {*report.ended}
        if event.kind is EventType.TURN_ENDED and not step.is_late:
            events += (WorkStarted(gid, work, SUBAGENT, step.turn) for work in sorted(self.untold))
            self._repeated = self.untold
            self.untold = set()
        if report.running is not None and not step.is_late:
            for work, kind in self._nested.own(report.running).items():
                is_older = bool(event.prompts) and work not in (*report.started, *report.unexplained)
                is_server = (
                    kind == COMMAND and self._saw_start and not self._has_list and work not in report.unexplained
                )
                events += (
                    [WorkStarted(gid, work, kind, _EARLIER_TURN if is_server else step.turn, is_older)] if kind else []
                )
            self._has_list = True
        return events

    def found_over(self, over: Collection[str], awaited: Collection[str]) -> list[Event]:
        """Return the events for subagents whose end the harness's files show between turns.

        `awaited` is the work that keeps a task open.
        """
        self.untold |= {work for work in over if work in awaited and work not in self._repeated}
        return [WorkEnded(self._gid, work) for work in over]

    def missing(self, event: HookEvent, known: Collection[str]) -> list[Event]:
        """Return the events that follow the end of a turn. `known` is the work that the core believes to be running."""
        if event.work is None or event.work.running is None:
            return []
        running = self._nested.own(event.work.running)
        return [WorkEnded(self._gid, work) for work in known if work not in running and work not in event.work.running]
