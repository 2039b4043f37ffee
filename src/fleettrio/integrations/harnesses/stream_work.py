"""Follow background work in Claude Code's `stream-json` output, as observed in 2.1.358.

A `task_notification` record marks the end of the work, not its delivery to the model. That happens with the
next tool result, or else in a turn that Claude Code starts by itself, with an `init` record.
"""

from collections.abc import Mapping
from time import monotonic
from typing import Any

from fleettrio.core.model.work_kinds import COMMAND, SUBAGENT
from fleettrio.integrations.harnesses.work import NestedWork, WorkReport

SUBTYPES = ("init", "task_started", "task_notification", "background_tasks_changed", "compact_boundary")
"""The `system` records that a stream transport reads."""
OWN_TURN_S = 3.0
"""Timeout for a turn to start after work has ended. None may come, for example after an interrupt."""
_KINDS = {"local_bash": COMMAND, "local_agent": SUBAGENT, "local_workflow": SUBAGENT}


class StreamWork:
    """Translates the records of one process. What it loses in a restart costs a task only one more turn."""

    def __init__(self) -> None:
        self._nested = NestedWork()
        self._running: dict[str, str] | None = None
        self._begun: dict[str, str] = {}
        """The kind of the work that was seen to start and is not yet in the background."""
        self._untold: list[str] = []
        self._reports: list[WorkReport] = []
        self._observed_at = 0.0

    @property
    def may_start_turn(self) -> bool:
        """Whether Claude Code has a reason to start a turn by itself."""
        return bool(self._untold or self._running)

    @property
    def expects_turn(self) -> bool:
        """Whether Claude Code is about to start a turn, whose answer a message would make unusable by crossing it."""
        return bool(self._untold) and monotonic() < self._observed_at + OWN_TURN_S

    def observe(self, record: Mapping[str, Any], *, in_turn: bool) -> None:
        """Apply the next record."""
        if in_turn or record.get("subtype") == "task_notification":
            self._observed_at = monotonic()
        match record:
            case {"type": "system", "subtype": "background_tasks_changed", "tasks": list(tasks)}:
                self._on_list([task for task in tasks if isinstance(task, dict) and not task.get("ambient")])
            case {"type": "system", "subtype": "task_started", "task_id": str(work)} if not record.get("ambient"):
                if not record.get("parent_task_id") and (kind := _KINDS.get(str(record.get("task_type")))):
                    self._begun[work] = kind
                    self._start_listed()
            case {"type": "system", "subtype": "task_notification", "task_id": str(work)}:
                self._begun.pop(work, None)
                self._untold += [] if work in self._nested else [work]
                if not in_turn and record.get("status") == "stopped":  # no turn may follow
                    self._reports.append(WorkReport(ended=(work,)))
            case {"type": "system", "subtype": "init"}:
                self._tell(starts_turn=True)
            case {"type": "user", "tool_use_result": _} if not record.get("parent_tool_use_id"):
                self._tell(starts_turn=False)

    def take(self) -> tuple[WorkReport, ...]:
        """Return what has happened since the previous call, in order."""
        reports, self._reports = self._reports, []
        return tuple(reports)

    def running(self) -> frozenset[str] | None:
        """Return the work that is still running, or None if no record has listed it."""
        return None if self._running is None else frozenset({*self._running, *self._nested.own(self._running)})

    def _on_list(self, tasks: list[dict[str, Any]]) -> None:
        self._running = {str(task.get("task_id")): _KINDS.get(str(task.get("task_type")), "") for task in tasks}
        for task in tasks:
            if parent := task.get("parent_task_id"):
                self._nested.add(str(task.get("task_id")), str(parent))
        self._start_listed()

    def _start_listed(self) -> None:
        if started := {work: self._begun.pop(work) for work in self._running or () if work in self._begun}:
            self._reports.append(WorkReport(started=started))

    def _tell(self, *, starts_turn: bool) -> None:
        if not self._untold:
            return
        running = self._nested.own(self._running or {})
        interim = {work: running[work] for work in self._untold if running.get(work)}
        ended, self._untold = tuple(work for work in self._untold if work not in interim), []
        self._reports.append(WorkReport(started=interim, ended=ended, interim=(*interim,), starts_turn=starts_turn))


def ends_nothing(record: Mapping[str, Any]) -> bool:
    """Return whether a record is the empty result of a notification that shares its turn with a later one."""
    return record.get("num_turns") == 0 and not record.get("is_error") and is_unprompted(record)


def is_unprompted(result: Mapping[str, Any]) -> bool:
    """Return whether a result is that of a turn which Claude Code started by itself, and which no message joined."""
    match result:
        case {"origin": {"kind": "task-notification"}}:
            return not (result.get("user_message_uuid") or result.get("user_message_uuids"))
    return False
