"""Identify the turn that each local agent is running, and the messages that it has received.

Rules:
1. A turn's id is never used again, even after a restart, or if the harness continues a turn under its own name for it.
2. When in doubt, a turn counts as a new one. An interrupt may then be refused, but never reaches a later turn.
3. If the agent has hooks, a message belongs to the turn that reported it. Otherwise each message that its transport
   writes starts a turn. A message that it polls belongs to none, since the confirmation may come in a later turn.
4. A message that waited for the agent to be idle starts a turn, whatever its hooks have reported. Until they report
   that message, any other that they report may be from an earlier turn.
5. Without hooks, a `now` message that is written to a busy agent may continue the previous turn's work.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable

import msgspec

from fleettrio.core.model.rows import COMMAND_TRANSPORTS, Entity, InboxRow, InboxState
from fleettrio.ids import Gid, MsgId, Now, WallMs

__all__ = ("Turn", "Turns")

MAX_MESSAGES = 256
_BUSY = ("working", "blocked")


class Turn(msgspec.Struct):
    """A running turn. `name` is the harness's own id for it, if there is one."""

    id: str
    since: WallMs
    name: str = ""
    messages: dict[MsgId, InboxRow] = msgspec.field(default_factory=dict)
    continues: InboxRow | None = None
    """The first message of the work that this turn may continue."""

    def rows(self) -> list[InboxRow]:
        """Return the messages that the agent may be working on, oldest first."""
        return [*filter(None, (self.continues,)), *self.messages.values()]


class Turns:
    """The running turns. `being_injected` returns the message that is being written to an agent."""

    def __init__(self, epoch: int, being_injected: Callable[[Gid], InboxRow | None]) -> None:
        self._ids = (f"{epoch:x}-{number}" for number in itertools.count(1))
        self._being_injected = being_injected
        self._running: dict[Gid, Turn] = {}
        self._has_hooks: set[Gid] = set()
        self._written: dict[Gid, tuple[MsgId, WallMs]] = {}
        """The latest write that has been applied."""
        self._unreported: dict[Gid, MsgId] = {}
        """The message that started the running turn, until a hook reports it."""

    def start(self, tasks: Iterable[InboxRow], entities: Iterable[Entity]) -> None:
        """Restore the turns that were running. `tasks` are the open tasks, oldest first."""
        busy = {entity.gid: entity for entity in entities if entity.status in _BUSY}
        for entity in busy.values():
            self._begin(entity.gid, entity.since)
        for row in tasks:
            if row.gid in busy and (row.turn_id or busy[row.gid].transport in COMMAND_TRANSPORTS):
                if row.turn_id:
                    self._name(row.gid, row.turn_id, row.at)
                    self._receive(row, row.turn_id)
                elif row.gid not in self._has_hooks:
                    self._begin(row.gid, row.at).messages[row.msg_id] = row

    def current(self, gid: Gid, now: Now) -> Turn | None:
        """Return the running turn. A command's turn runs before its delivery is reported."""
        self.on_write(gid, now)
        return self._running.get(gid)

    def is_receiving(self, entity: Entity) -> bool:
        """Return whether a message is being written that may yet join the running turn or start another."""
        row, turn = self._being_injected(entity.gid), self._running.get(entity.gid)
        if row is None or entity.transport in COMMAND_TRANSPORTS:
            return False
        return not (turn and turn.name and row.msg_id in turn.messages)

    def joined_by(self, row: InboxRow) -> InboxRow | None:
        """Return the earlier message whose turn `row` has joined, if any.

        A notice or reply has no turn of its own, unless `row` was delivered in the middle of it.
        """
        turn = self._running.get(row.gid)
        rows = turn.rows() if turn and row.msg_id in turn.messages else []
        earlier = itertools.takewhile(lambda each: each.msg_id != row.msg_id, rows)
        return next((each for each in earlier if each.wants_reply or row.when == "now"), None)

    def first_message(self, gid: Gid, name: str) -> InboxRow | None:
        """Return the first message that is known to be in the turn `name`, if that turn is running."""
        turn = self._running.get(gid)
        return next(iter(turn.rows()), None) if turn and turn.name == name else None

    def on_write(self, gid: Gid, now: Now) -> None:
        """Apply the write that is in progress, if there is one. Call this before its result is recorded."""
        row, turn = self._being_injected(gid), self._running.get(gid)
        if row is None or self._written.get(gid) == (row.msg_id, row.at):
            return
        self._written[gid] = row.msg_id, row.at
        if turn and row.msg_id in turn.messages:
            return
        if row.when != "now":
            self._unreported[gid] = row.msg_id
        if gid not in self._has_hooks:
            begun = self._begin(gid, now.wall)
            begun.messages[row.msg_id] = row
            begun.continues = next(iter(turn.rows()), None) if turn and row.when == "now" else None
        elif row.when != "now":
            self._begin(gid, now.wall)

    def on_seen(self, gid: Gid, name: str, now: Now, *, was: str = "") -> None:
        """Record that a hook of the turn `name` has run. `was` is that turn's earlier name, if it had one."""
        if was and (turn := self._running.get(gid)) and turn.name == was:
            turn.name = name
        self._name(gid, name, now.wall)

    def on_delivered(self, row: InboxRow, name: str) -> None:
        """Record the result of a delivery, or evidence that the turn `name` received the message."""
        if row.state is not InboxState.WAITING:
            self._receive(row, name)
        elif (turn := self._running.get(row.gid)) and row.msg_id in (*turn.messages, self._unreported.get(row.gid)):
            self.end(row.gid)
            self._unreported.pop(row.gid, None)

    def on_resumed(self, task: InboxRow, name: str) -> None:
        """Record that the turn `name`, or else the running one, continues a task. The task counts as its first."""
        if (turn := self._running.get(task.gid)) and name == turn.name:
            turn.messages = {task.msg_id: task, **turn.messages}

    def on_status(self, gid: Gid, status: str, now: Now) -> None:
        if status not in _BUSY:
            self.end(gid)
            self._unreported.pop(gid, None)
            if status != "idle":  # another program may take its place
                self._has_hooks.discard(gid)
                self._written.pop(gid, None)
        elif gid not in self._running:
            self._begin(gid, now.wall)

    def end(self, gid: Gid, name: str = "") -> None:
        """End the turn `name`, or whichever is running."""
        if (turn := self._running.get(gid)) and name in ("", turn.name):
            del self._running[gid]

    def _name(self, gid: Gid, name: str, at: WallMs) -> None:
        self._has_hooks.add(gid)
        if (turn := self._running.get(gid)) is None or turn.name != name:
            self._begin(gid, at).name = name

    def _receive(self, row: InboxRow, name: str) -> None:
        turn = self._running.get(row.gid)
        if turn and name and name == turn.name and self._unreported.get(row.gid, row.msg_id) == row.msg_id:
            self._unreported.pop(row.gid, None)
            if len(turn.messages) < MAX_MESSAGES:
                turn.messages.setdefault(row.msg_id, row)

    def _begin(self, gid: Gid, at: WallMs) -> Turn:
        self._running[gid] = turn = Turn(next(self._ids), at)
        return turn
