"""Record each local agent's running turn: its name, its owner, its messages and its background work.

Rules:
1. A turn's id is never used again, even after a restart, or if the harness continues a turn under its own name for it.
2. When in doubt, a turn counts as a new one. An interrupt may then be refused, but never reaches a later turn.
3. If the agent has hooks, a message belongs to the turn that reported it. Otherwise each message that its transport
   writes starts a turn. A message that it polls belongs to none, since the confirmation may come in a later turn.
4. A message that waited for the agent to be idle starts a turn, whatever its hooks have reported. Until they report a
   message that leads, any earlier one that they report is from an earlier turn.
5. Without hooks, a `now` message that is written to a busy agent may continue the previous turn's work.
6. A turn's owner is stored, so that a restart does not give its final message to a task that joins it.
"""

import itertools
from collections.abc import Callable, Iterable, Iterator

import msgspec

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Action, RecordEntity
from fleettrio.core.model.events import AgentSeen, PromptTyped, TurnSeen
from fleettrio.core.model.rows import COMMAND_TRANSPORTS, Entity, InboxRow, InboxState
from fleettrio.ids import Gid, HostId, MsgId, Now, WallMs

MAX_MESSAGES = 256
MAX_TYPED_TURNS = 8
MAX_WORK = 256
_SEVERAL = HostId("?")
_BUSY = ("working", "blocked")


class Turn(msgspec.Struct):
    """A running turn. `name` is the harness's own id for it, if there is one."""

    id: str
    since: WallMs
    name: str = ""
    messages: dict[MsgId, InboxRow] = msgspec.field(default_factory=dict)
    continues: InboxRow | None = None
    """The first message of the work that this turn may continue."""
    woken_by: str = ""
    """The known background work whose end has started it, if no open task had that work."""

    def rows(self) -> list[InboxRow]:
        """Return the messages that the agent may be working on, oldest first."""
        return [*filter(None, (self.continues,)), *self.messages.values()]


class _Owner(msgspec.Struct, frozen=True, omit_defaults=True):
    """The contents of `Entity.turn_owner`. `host` leads the turn (`core.tasks.ownership`)."""

    turn: str = ""
    host: HostId | None = None
    is_typed: bool = False
    has_queued_prompt: bool = False
    """The operator has typed a prompt that will join this turn or start the next."""


class AgentTurn(msgspec.Struct):
    """What one agent is doing. `being_injected` returns the message that is being written to an agent."""

    gid: Gid
    roster: Roster
    being_injected: Callable[[Gid], InboxRow | None]
    ids: Iterator[str]
    running: Turn | None = None
    name: str = ""
    """The turn that the harness named last, until it reports the end. That may come after the agent is idle."""
    typed: list[str] = []
    """The latest turns in which the operator typed."""
    work: dict[str, str | None] = {}
    """The turn in which each subagent and background command began, or None once that turn is over."""
    has_hooks: bool = False
    is_working: bool = False
    is_left_running: bool = False
    """Its latest absence is a detach that did not end its program."""
    unseen: dict[MsgId, InboxRow] = {}
    """The messages handed over since the agent was found idle, in order, until a hook reports each or a later one."""
    _written: InboxRow | None = None

    def restore(self, entity: Entity) -> None:
        owner = self.owner
        if is_busy := entity.status in _BUSY:
            self._begin(entity.since)
        self.is_working = entity.shown and is_busy
        self.work = dict.fromkeys(entity.background)
        self.name = owner.turn if owner.is_typed or owner.has_queued_prompt else ""
        self.typed = [owner.turn] if owner.is_typed else []

    def restore_task(self, row: InboxRow) -> None:
        """Restore a task that was in a turn. Call this for the oldest first."""
        if row.turn_id:
            self.name = row.turn_id
            self.has_hooks = True
            if self.running and self.running.name != self.name:
                self._begin(row.at, self.name)
            self.on_delivered(row, self.name)
        elif self.running and not self.has_hooks and self.roster.entities[self.gid].transport in COMMAND_TRANSPORTS:
            self._begin(row.at).messages[row.msg_id] = row

    def restore_work(self, ids: Iterable[str], turn: str, *, is_in_turn: bool) -> None:
        """Restore a task's work. That of a running task began in its `turn`, unless an earlier turn has stored it.

        A task whose answer is withheld stores no turn, and a turn that no host leads stores no owner.
        """
        earlier = self.roster.entities[self.gid].background
        for work in ids:
            began = (turn or self.owner.turn) if is_in_turn and work not in earlier else ""
            self.work[work] = began or self.work.get(work)

    @property
    def owner(self) -> _Owner:
        """The stored owner. A damaged value counts as none."""
        entity = self.roster.entities.get(self.gid)
        try:
            return msgspec.json.decode(entity.turn_owner, type=_Owner) if entity and entity.turn_owner else _Owner()
        except msgspec.DecodeError:
            return _Owner()

    def is_receiving(self) -> bool:
        """Return whether a message is being written that may yet join the running turn or start another."""
        row = self.being_injected(self.gid)
        if row is None or self.roster.entities[self.gid].transport in COMMAND_TRANSPORTS:
            return False
        return not (self.running and self.running.name and row.msg_id in self.running.messages)

    def on_handed(self, row: InboxRow) -> None:
        """Record a message that is on its way to the agent."""
        self.unseen[row.msg_id] = row
        if len(self.unseen) > MAX_MESSAGES:
            del self.unseen[next(iter(self.unseen))]

    def on_write(self, now: Now) -> None:
        """Apply the write that is in progress, if there is one. Call this before its result is recorded."""
        row = self.being_injected(self.gid)
        if row is None or ((last := self._written) and last.key == row.key and (last.at == row.at or row.answer)):
            return  # a new time means another attempt, unless the task's end has set it
        self._written = row
        if (turn := self.running) and row.msg_id in turn.messages:
            return
        if row.leads:
            self.unseen.clear()
        self.on_handed(row)
        if not self.has_hooks:
            begun = self._begin(now.wall)
            begun.messages[row.msg_id] = row
            begun.continues = next(iter(turn.rows()), None) if turn and row.when == "now" else None
        elif row.when != "now":
            self._begin(now.wall)

    def on_seen(self, event: TurnSeen, now: Now) -> list[Action]:
        self.name = event.turn
        self.has_hooks = True
        if (turn := self.running) and turn.name in (event.turn, event.was or None):
            turn.name = event.turn
        else:
            self._begin(now.wall, event.turn)
        return self._update_owner(event.turn)

    def on_delivered(self, row: InboxRow, name: str) -> None:
        """Record the result of a delivery, or evidence that the turn `name` received the message."""
        turn = self.running
        if row.state is InboxState.WAITING:
            handed = self.unseen.pop(row.msg_id, None)
            if turn and (row.msg_id in turn.messages or (handed and handed is self._written and row.when != "now")):
                self.running = None
        elif name:
            if (written := self.being_injected(self.gid)) and written.key == row.key:
                self._written = written  # the turn may end before the transport has a result
                self.unseen.clear()
            is_earlier = row.msg_id not in self.unseen and any(each.leads for each in self.unseen.values())
            while row.msg_id in self.unseen:
                del self.unseen[next(iter(self.unseen))]
            if turn and name == turn.name and not is_earlier and len(turn.messages) < MAX_MESSAGES:
                turn.messages.setdefault(row.msg_id, row)

    def own(self, name: str, host: HostId) -> list[Action]:
        """Store that a message or task of `host` leads the running turn `name`."""
        if not name or name != self.name:
            return []
        return self._update_owner(name, host=host if self.leader(name) in (None, host) else _SEVERAL)

    def leader(self, name: str) -> HostId | None:
        """Return the stored host of the turn `name`."""
        return owner.host if name and (owner := self.owner).turn == name else None

    def on_resumed(self, task: InboxRow, name: str) -> None:
        """Record that the turn `name` continues a task. The task counts as its first message."""
        if (turn := self.running) and name == turn.name:
            turn.messages = {task.msg_id: task, **turn.messages}

    def on_typed(self, event: PromptTyped) -> list[Action]:
        if not event.is_queued and event.turn not in self.typed:
            self.typed = [*self.typed, event.turn][-MAX_TYPED_TURNS:]
        if event.turn != self.name:
            return []
        return self._update_owner(self.name, is_typed=self.name in self.typed, has_queued_prompt=event.is_queued)

    def on_status(self, event: AgentSeen, now: Now) -> None:
        if event.status not in _BUSY:
            self.running = None
        elif self.running is None:
            self._begin(now.wall)
        if event.status != "blocked":
            self.is_working = event.observed and event.status == "working"

    def on_interrupted(self, turn: Turn, now: Now) -> None:
        self.on_write(now)
        self.running = None if self.running is turn else self.running

    def on_ended(self, name: str) -> list[Action]:
        """End the turn `name`, or whichever is running. Store its work, which a harness may list after later turns."""
        if self.running and name in ("", self.running.name):
            self.running = None
        self.work = {work: None if began == name else began for work, began in self.work.items()}
        name = name or self.name
        if name in self.typed:
            self.typed.remove(name)  # a hook can continue it under the same id, with a new task
        if name == self.name:
            self.name = ""
            self.is_working = False
        actions = self._store("background", tuple(work for work, began in self.work.items() if began is None))
        if (owner := self.owner).turn == name:
            actions += self._update_owner("", host=None, is_typed=False, has_queued_prompt=owner.has_queued_prompt)
        return actions

    def _begin(self, at: WallMs, name: str = "") -> Turn:
        self.running = Turn(next(self.ids), at, name)
        return self.running

    def _update_owner(self, name: str, **changes: object) -> list[Action]:
        """Change what is stored about the turn `name`, and forget any other turn."""
        stored = self.owner
        owner = msgspec.structs.replace(stored if stored.turn == name else _Owner(name), **changes)
        return self._store("turn_owner", "" if owner == _Owner(name) else msgspec.json.encode(owner).decode())

    def _store(self, field: str, value: object) -> list[Action]:
        if (entity := self.roster.entities.get(self.gid)) is None or getattr(entity, field) == value:
            return []
        return [RecordEntity(self.roster.put_unannounced(msgspec.structs.replace(entity, **{field: value})))]


class Turns(dict[Gid, AgentTurn]):
    """The `AgentTurn` of each agent, which is created on first use."""

    def __init__(self, roster: Roster, epoch: int, being_injected: Callable[[Gid], InboxRow | None]) -> None:
        self._shared = roster, being_injected, (f"{epoch:x}-{number}" for number in itertools.count(1))

    def __missing__(self, gid: Gid) -> AgentTurn:
        return self.setdefault(gid, AgentTurn(gid, *self._shared))

    def current(self, gid: Gid, now: Now) -> Turn | None:
        """Return the running turn. A command's turn runs before its delivery is reported."""
        self[gid].on_write(now)
        return self[gid].running
