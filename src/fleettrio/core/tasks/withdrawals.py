"""Remember the failed tasks that are still in a model's conversation, until it has been told not to do them.

A model would otherwise take them up in its next turn, although their senders may have given them to someone else.
`Entity.withdrawn` is named in whatever the model receives next: any frame, or the context that a hook adds to a prompt.
A withdrawal therefore never starts a turn. If there is doubt whether it arrived, it is repeated.
"""

from collections.abc import Collection, Sequence

import msgspec

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Action, RecordEntity, RecordInbox
from fleettrio.core.model.events import WithdrawalsRead
from fleettrio.core.model.handlers import Handlers
from fleettrio.core.model.rows import Entity, InboxRow, InboxState, Key
from fleettrio.ids import Gid, MsgId

MAX_WITHDRAWN = 20
"""Each delivery clears the list, so only the tasks of one turn and those that were waiting can gather in it."""


class Withdrawals:
    """Maintains `Entity.withdrawn`."""

    def __init__(self, roster: Roster) -> None:
        self._roster = roster
        self.agents: dict[Gid, list[MsgId]] = {one.gid: [] for one in roster.entities.values() if one.withdrawn}
        """The agents that have yet to be told, each with the tasks that were withdrawn in this batch."""
        self._carried: dict[Key, tuple[MsgId, ...]] = {}
        """The withdrawals in the frame of each message that is being delivered."""
        self.handlers: Handlers = {WithdrawalsRead: lambda event, _: self._forget(event.gid, event.ids)}

    def add(self, task: InboxRow) -> None:
        if (entity := self._roster.entities.get(task.gid)) and entity.is_model:
            self.agents.setdefault(task.gid, []).append(task.msg_id)

    def settle(self, actions: Sequence[Action]) -> list[Action]:
        """Finish a batch: record its withdrawals, and forget those that its deliveries have passed on."""
        entities, records = self._roster.entities, list[Action]()
        for gid, new in list(self.agents.items()):
            if new and gid in entities:
                records += self._record(entities[gid], (*entities[gid].withdrawn, *new)[-MAX_WITHDRAWN:])
            new.clear()
            if gid not in entities or not entities[gid].withdrawn:
                del self.agents[gid]
        for action in actions:
            if type(action) is not RecordInbox or (row := action.row).gid not in self.agents:
                continue
            if row.state is not InboxState.INJECTING:
                carried = self._carried.pop(row.key, ())
                records += self._forget(row.gid, carried) if row.state is InboxState.INJECTED else []
            elif action.before and action.before.state is InboxState.WAITING:
                records += self._forget(row.gid, (row.msg_id,))  # a pool task has returned
                self._carried[row.key] = entities[row.gid].withdrawn
        if not self.agents:
            self._carried.clear()
        return records

    def _forget(self, gid: Gid, ids: Collection[MsgId]) -> list[Action]:
        entity = self._roster.entities.get(gid)
        return self._record(entity, tuple(one for one in entity.withdrawn if one not in ids)) if entity else []

    def _record(self, entity: Entity, withdrawn: tuple[MsgId, ...]) -> list[Action]:
        if withdrawn == entity.withdrawn:
            return []
        return [RecordEntity(self._roster.put_unannounced(msgspec.structs.replace(entity, withdrawn=withdrawn)))]
