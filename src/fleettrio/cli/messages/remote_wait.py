"""`wait ID@HOST`: follow messages that were sent on a managed host. Calls to a host are short, so it is polled."""

import contextlib
import time
from collections.abc import Callable
from typing import Any

import msgspec

from fleettrio.client.batch import Batch, Task, not_sent, status_request
from fleettrio.client.effects import run
from fleettrio.client.errors import CallFailed
from fleettrio.client.pool import Pool
from fleettrio.client.tracker import Tracker
from fleettrio.errors import NO_BROKER
from fleettrio.ids import MsgId, short_id
from fleettrio.schema import METHODS, Confirm, Wait, Waited
from fleettrio.schema.attention import OnHost

_POLL_S = 2.0


class RemoteTasks:
    """The awaited messages of other hosts."""

    def __init__(self, pool: Pool, note: Callable[[str], None]) -> None:
        self._pool = pool
        self._note = note
        self.unfinished: dict[Task, str] = {}
        """The host of each task."""
        self._cursors: dict[str, int] = {}
        self._unreached: set[str] = set()
        self._due = 0.0

    @property
    def due_in_s(self) -> float:
        return max(0.0, self._due - time.monotonic())

    def follow(self, number: int, message_id: str, host: str) -> None:
        """Add a message. Raises `CallFailed` if it is unknown, or its host cannot be asked."""
        views = self._call(host, "wait", status_request([message_id])).messages
        self.unfinished[Task(number, Tracker("answer", [view for view in views if not view.is_head]))] = host

    def references(self, task: Task) -> list[str]:
        """Return the arguments with which `wait` continues to wait for any task, of this host or another."""
        suffix = f"@{self.unfinished[task]}" if task in self.unfinished else ""
        return [short_id(MsgId(msg_id)) + suffix for msg_id in task.tracker.ids]

    def poll(self, batch: Batch) -> None:
        """Pass the news to `batch`, if it is time to ask. A host that has become unreachable is awaited."""
        if self.due_in_s:
            return
        unreached = set()
        for task, host in list(self.unfinished.items()):
            try:
                if task.tracker.open and host not in unreached:
                    self._update(task, host, batch)
            except CallFailed as problem:
                if problem.exit_code != NO_BROKER and problem.reason != "busy":
                    task.sent = not_sent(problem, problem.reason)
                    task.tracker.open.clear()
                else:
                    unreached.add(host)
                    if host not in self._unreached:
                        self._note(f"{problem}; still waiting")
            if task.is_finished:
                del self.unfinished[task]
                batch.finished.append(task)
        self._unreached = unreached
        self._due = time.monotonic() + _POLL_S

    def acknowledge(self) -> None:
        """Acknowledge the replies that have been printed."""
        while self._cursors:
            host, cursor = self._cursors.popitem()
            with contextlib.suppress(CallFailed):  # they stay in that inbox
                self._call(host, "confirm", Confirm(cursor))

    def _update(self, task: Task, host: str, batch: Batch) -> None:
        waited: Waited = self._call(host, "wait", Wait(task.tracker.ids, limit_s=0.0, questions=False))
        task.tracker.add_waited(waited)
        batch.changes += task.tracker.changes()
        if waited.answers and task.is_finished:
            self._cursors[host] = waited.cursor

    def _call(self, host: str, method: str, params: msgspec.Struct) -> Any:
        response = run(self._pool.call("on_host", OnHost(host, method, msgspec.to_builtins(params))))
        return msgspec.convert(response.result, METHODS[method][1])
