"""Store whose turn an agent is running, so that a restart does not give its final message to a task that joins it."""

from __future__ import annotations

import msgspec

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Action, RecordEntity
from fleettrio.ids import Gid, HostId

__all__ = ("TurnOwner", "TurnOwners")


class TurnOwner(msgspec.Struct, frozen=True, omit_defaults=True):
    """The contents of `Entity.turn_owner`."""

    turn: str = ""
    """The harness's name for the turn, if it has one."""
    host: HostId | None = None
    """The sender's host of the turn's first message."""
    is_typed: bool = False
    has_queued_prompt: bool = False
    """The operator has typed a prompt that will join this turn or start the next."""


_NOBODY = TurnOwner()


class TurnOwners:
    """The owner of each local agent's running turn."""

    def __init__(self, roster: Roster) -> None:
        self._roster = roster

    def get(self, gid: Gid) -> TurnOwner:
        """Return the stored owner. A damaged value counts as none."""
        entity = self._roster.entities.get(gid)
        try:
            return msgspec.json.decode(entity.turn_owner, type=TurnOwner) if entity and entity.turn_owner else _NOBODY
        except msgspec.DecodeError:
            return _NOBODY

    def of_turn(self, gid: Gid, turn: str) -> TurnOwner:
        """Return what is stored about `turn`."""
        return owner if (owner := self.get(gid)).turn == turn else TurnOwner(turn)

    def on_seen(self, gid: Gid, turn: str) -> list[Action]:
        """Forget any earlier turn."""
        return self._store(gid, self.of_turn(gid, turn))

    def on_first_message(self, gid: Gid, turn: str, host: HostId) -> list[Action]:
        """Record the host of a model's turn. A script's turn is one process, which no other message joins."""
        if not ((entity := self._roster.entities.get(gid)) and entity.is_model):
            return []
        return self._store(gid, msgspec.structs.replace(self.of_turn(gid, turn), host=host))

    def on_typed(self, gid: Gid, turn: str, *, is_queued: bool) -> list[Action]:
        owner = self.of_turn(gid, turn)
        is_typed = owner.is_typed or not is_queued
        return self._store(gid, msgspec.structs.replace(owner, is_typed=is_typed, has_queued_prompt=is_queued))

    def on_ended(self, gid: Gid, turn: str) -> list[Action]:
        """Forget `turn`, but not a prompt that is still queued."""
        owner = self.get(gid)
        return self._store(gid, TurnOwner(has_queued_prompt=owner.has_queued_prompt)) if turn == owner.turn else []

    def _store(self, gid: Gid, owner: TurnOwner) -> list[Action]:
        has_owner = owner.host or owner.is_typed or owner.has_queued_prompt
        entity, text = self._roster.entities.get(gid), msgspec.json.encode(owner).decode() if has_owner else ""
        if entity is None or entity.turn_owner == text:
            return []
        return [RecordEntity(self._roster.put_unannounced(msgspec.structs.replace(entity, turn_owner=text)))]
