"""Know what each agent's conversation holds, and give a *fresh* task a new one.

    unknown ──the client starts one──► empty ──a message──► fleet ──the operator types──► typed
                                         ▲                    │
                                         └──a fresh task──────┘

Rules:
1. A task is fresh if its sender asked for that, or if its agent has the setting and it is not meant for a running turn.
2. Only the transport delivers it, and only into an `empty` conversation. It discards only a `fleet` one. In any other
   the task fails undelivered, once the transport has looked: some clients show a new conversation only on their screen.
3. It waits while the agent has an open task. If that task waits for it in turn, it fails, or joins the conversation if
   only the setting made it fresh.
4. A command that runs once for each message has no conversation.
"""

import msgspec

from fleettrio.core.fleet.presence import HeartbeatSender
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.gate import Decision, End, Hold, NeedsNewConversation
from fleettrio.core.model.actions import Action, RecordEntity, WatchEntity
from fleettrio.core.model.events import ConversationChecked, ConversationReported
from fleettrio.core.model.handlers import Handlers
from fleettrio.core.model.rows import CALL, NOT_FRESH, Conversation, Entity, InboxRow, InboxState
from fleettrio.core.state.outbox import Outbox
from fleettrio.core.state.outcomes import is_open
from fleettrio.core.tasks.open_tasks import OpenTasks, Task
from fleettrio.core.tasks.states import TaskState, Trigger
from fleettrio.core.tasks.waiting import MAX_REMINDERS
from fleettrio.ids import Gid, MsgId, Now, WallMs

STANDOFF_MS = 30_000
"""How long two agents may each hold back a request of the other."""
_RECHECK_MS = 2_000
_REMEDY = "its operator can start a new one there, as with /clear"
_UNABLE = End(InboxState.FAILED, NOT_FRESH, "it cannot start one, or its client has run no hook")
_DEADLOCK = End(InboxState.FAILED, NOT_FRESH, "its conversation has an open task that waits for this one")
_ONCE_RESERVED: dict[Conversation, Hold | End | None] = {
    Conversation.UNTRACKED: _UNABLE,
    Conversation.UNKNOWN: End(InboxState.FAILED, NOT_FRESH, f"the history of its conversation is unknown; {_REMEDY}"),
    Conversation.TYPED: End(InboxState.FAILED, NOT_FRESH, f"a person has typed in its conversation; {_REMEDY}"),
    Conversation.FLEET: Hold("a new conversation is starting"),
    Conversation.EMPTY: None,
}


class Conversations:
    """Maintains `Entity.conversation`, except that `core.inbound.push` records the first message."""

    def __init__(self, roster: Roster, presence: HeartbeatSender, outbox: Outbox, tasks: OpenTasks) -> None:
        self._roster = roster
        self._presence = presence
        self._outbox = outbox
        self._tasks = tasks
        self._left: dict[Gid, str] = {}
        """The session that each agent's screen has shown to be over, until its next prompt."""
        self.handlers: Handlers = {ConversationReported: self._on_reported, ConversationChecked: self._on_checked}

    # --- delivery

    def check(self, row: InboxRow, now: Now) -> Decision | None:
        """Apply the rules above. The last delivery policy for `core.inbound.gate`."""
        entity = self._roster.entities.get(row.gid)
        if entity is None or not (row.fresh or entity.fresh):
            return None
        if not _is_fresh(row, entity) or entity.transport == "process":
            return None
        if entity.takes != "push":
            return _UNABLE
        tasks = [task for task in self._tasks.of(row.gid) if task.state is not TaskState.OVERDUE]
        if not tasks:
            return NeedsNewConversation(_ONCE_RESERVED[entity.conversation])
        if any(self._waits_for(task, row, now) for task in tasks):
            return _DEADLOCK if row.fresh else None
        is_asked = any(request.gid == row.sender for task in tasks for request in task.pending.requests.values())
        why = "it needs a new conversation, and the current one has an open task"
        return Hold(why, allows_overtaking=is_asked, until=WallMs(now.wall + _RECHECK_MS))

    def _waits_for(self, task: Task, row: InboxRow, now: Now) -> bool:
        """Return whether an open task seems unable to end before `row` has. No host sees the whole chain."""
        awaited = {name: one for name, one in task.pending.requests.items() if one.counts and not one.result}
        if not awaited:
            return False
        to_sender = [MsgId(name.partition(" ")[0]) for name, one in awaited.items() if one.gid == row.sender]
        is_descendant = row.trace_id == task.row.trace_id and row.depth > task.row.depth
        if is_descendant and (to_sender or row.sender != task.row.sender):
            return True
        sender = self._roster.find(row.sender)
        if sender is None or not sender.waits or now.wall - row.arrived_at < STANDOFF_MS:
            return False
        sent = filter(None, (self._outbox.get((msg_id, row.sender)) for msg_id in to_sender))
        return task.pending.reminders >= MAX_REMINDERS or any(map(is_open, sent))

    # --- observations

    def on_prompt_typed(self, gid: Gid, now: Now) -> list[Action]:
        entity = self._roster.entities[gid]
        is_typable = entity.conversation and entity.transport != "stream"
        return self._set(entity, Conversation.TYPED, now) if is_typable else []

    def _on_reported(self, event: ConversationReported, now: Now) -> list[Action]:
        gid = event.gid
        entity = self._roster.entities.get(gid) or self._roster.starting.get(gid)
        if entity is None:
            return []
        state, is_other = entity.conversation, event.session not in ("", entity.session)
        has_returned = event.has_prompt and self._left.pop(gid, None) == event.session
        if has_returned and not event.is_new:  # only its screen had been cleared
            tasks = [task for task in self._tasks.of(gid) if _is_fresh(task.row, entity)]
            ended = [action for task in tasks for action in self._tasks.end(task, Trigger.ABORT, NOT_FRESH, now)]
            return [*ended, *self._set(entity, Conversation.UNKNOWN, now)]
        if event.is_new and (is_other or state in (Conversation.UNTRACKED, Conversation.UNKNOWN)):
            state = Conversation.EMPTY
        elif not state or (is_other and (entity.session or event.is_start)):
            state = Conversation.UNKNOWN
        return self._set(entity, Conversation.FLEET if state is Conversation.EMPTY and event.has_prompt else state, now)

    def _on_checked(self, event: ConversationChecked, now: Now) -> list[Action]:
        entity = self._roster.entities.get(event.gid)
        if entity is None or not entity.conversation:
            return []
        if not event.is_empty:
            return [] if entity.conversation is Conversation.TYPED else self._set(entity, Conversation.UNKNOWN, now)
        if not entity.session:
            return self._set(entity, Conversation.EMPTY, now)
        self._left[entity.gid] = entity.session
        # Without a session, nothing can address or resume the previous conversation.
        unnamed = self._put(entity, msgspec.structs.replace(entity, conversation=Conversation.EMPTY, session=""), now)
        return [RecordEntity(unnamed), *([] if unnamed.is_detached else [WatchEntity(unnamed, present=True)])]

    def _set(self, entity: Entity, state: Conversation, now: Now) -> list[Action]:
        if state is entity.conversation:
            return []
        return [RecordEntity(self._put(entity, msgspec.structs.replace(entity, conversation=state), now))]

    def _put(self, before: Entity, entity: Entity, now: Now) -> Entity:
        if entity.gid in self._roster.starting:
            self._roster.put_starting(entity)
            return entity
        if entity.renewal is before.renewal:
            return self._roster.put_unannounced(entity)
        entity = self._roster.put(entity)
        self._presence.changed(entity.gid, now)
        return entity


def _is_fresh(row: InboxRow, entity: Entity) -> bool:
    return row.fresh or (entity.fresh and row.wants_reply and row.when not in ("now", CALL))
