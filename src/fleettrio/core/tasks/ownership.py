"""Decide which host owns a turn, and so may read its final message without the `peek` grant.

Rules:
1. A message *leads* if it is handed to an agent between turns: by a transport that found it idle, by a wake-up call, or
   by the hook at a turn's end. `InboxRow.leads` is stored with `injecting`, and nothing revises it.
2. A waiting task leads the turn that continues it. So does a task with which the transcript shows a turn to begin.
3. A host owns a turn if it is the only one that leads it. The order in which hooks report messages does not count, so a
   late or lost report can withhold an answer, but never grant one.
"""

from collections.abc import Sequence

from fleettrio.core.inbound.shared_turn import is_unsolicited
from fleettrio.core.model.rows import InboxRow
from fleettrio.core.tasks.open_tasks import Task
from fleettrio.ids import HostId, MsgId


def claims_turn(row: InboxRow) -> bool:
    """Return whether a message leads a turn for its own host."""
    return row.leads and is_unsolicited(row)


def owner_of(tasks: Sequence[Task], stored: HostId | None, first: MsgId | None = None) -> HostId | None:
    """Return the owner of a turn with these open tasks, oldest first. `stored` is `AgentTurn.leader`."""
    leading = (task for task in tasks if task.row.leads or task.row.msg_id == first or (task.hop and task is tasks[0]))
    hosts = {stored, *(task.row.from_host for task in leading)} - {None}
    return hosts.pop() if len(hosts) == 1 else None
