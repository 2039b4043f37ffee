"""The agents, here and on other hosts, whose tasks show no activity. Each agent's own host decides that."""

import contextlib

import msgspec

from fleettrio.core.model.actions import Action, RecordSetting
from fleettrio.ids import Gid, WallMs

INACTIVE = "inactive"
SETTING = "inactive-agents"


class InactiveAgents:
    """Part of the roster. It is stored as a setting, because the tables of entities have no column for it."""

    def __init__(self) -> None:
        self.since: dict[Gid, WallMs] = {}
        """By the clock of each agent's host."""

    def restore(self, stored: str) -> None:
        with contextlib.suppress(msgspec.DecodeError):
            self.since = msgspec.json.decode(stored, type=dict[Gid, WallMs])

    def put(self, gid: Gid, since: int) -> list[Action]:
        """Record since when an agent is inactive, or 0 if it is not. Return nothing unless that is a change."""
        if since == self.since.get(gid, 0):
            return []
        if since:
            self.since[gid] = WallMs(since)
        else:
            del self.since[gid]
        return [RecordSetting(SETTING, msgspec.json.encode(self.since).decode())]
