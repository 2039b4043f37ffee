"""Handler tables and callbacks, which connect events to components.

Each component maps event types and timer names to handlers, and the gateway merges these tables. A duplicate handler is
detected when the gateway is constructed, and a missing one when its event or timer first occurs.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Protocol

from fleettrio.core.model.actions import Action, ChunkId
from fleettrio.core.model.events import AgentSeen, Event
from fleettrio.core.model.rows import Entity, InboxRow, Key, SentRow
from fleettrio.ids import Gid, HostId, Now


class Refused(Exception):
    """Raised by a handler to refuse a verified delivery. The core always catches it and turns it into a refusal."""

    def __init__(self, reason: str, detail: str, hint: str = "") -> None:
        super().__init__(detail or reason)
        self.reason = reason
        self.detail = detail
        self.hint = hint  # for a caller that is answered directly; a receipt does not carry it


Handler = Callable[[Any, Now], list[Action]]
"""Returns the actions for an event of one type."""
Handlers = Mapping[type[Event], Handler]
TimerHandler = Callable[[tuple[str, ...], Now], list[Action]]
"""Returns the actions for a due timer, given the timer's name without its first element."""
TimerHandlers = Mapping[str, TimerHandler]


class CoreCallbacks(Protocol):
    """Calls from a component to one that is constructed after it. Implemented by `core.wiring.Components`.

    They are synchronous: an event queue would reorder actions, and the delivery guarantees depend on that order.
    """

    def local_receipt(self, row: InboxRow, now: Now) -> list[Action]:
        """Report a message's state to its sender on this host."""

    def local_abandon(self, row: SentRow, now: Now) -> list[Action]:
        """Tell a recipient on this host that the sender no longer waits for an answer."""

    def fleet_changed(self, now: Now) -> list[Action]:
        """Report that a new fleet file is in force."""

    def hosts_revoked(self, now: Now) -> list[Action]:
        """Report that a new fleet file revokes hosts."""

    def agent_seen(self, before: Entity, event: AgentSeen, now: Now) -> list[Action]:
        """Report a new observation of an agent's state."""

    def current_turn(self, gid: Gid) -> str:
        """Return the id of the agent's current turn, or an empty string if it is unknown."""

    def unseen_hosts(self, gid: Gid) -> set[HostId]:
        """Return the hosts whose messages the agent may be working on, although no hook has reported them."""

    def hook_returned(self, row: InboxRow) -> None:
        """Report a message that a hook is returning to an agent."""

    def message_injected(self, row: InboxRow, now: Now, turn: str) -> list[Action]:
        """Report that a message entered an agent's context during `turn`."""

    def injection_finished(self, gid: Gid, now: Now) -> list[Action]:
        """Report that no delivery to the agent is in flight any more."""

    def outcome_recorded(self, row: SentRow, now: Now) -> list[Action]:
        """Report that a sent message changed state, or that a pool task changed in any way."""

    def progress_noted(self, row: SentRow) -> None:
        """Report that a sent message has a new `Outbox.progress_note`, which no action records."""

    def reclaim_task(self, before: SentRow, row: SentRow, now: Now) -> list[Action] | None:
        """Offer a change to a pool task. Unless the result is None, the task is queued again instead."""

    def chunk_settled(self, chunk: ChunkId, result: str, now: Now) -> list[Action]:
        """Report the publish result of a chunk."""

    def publish_not_recorded(self, keys: Iterable[Key], reason: str, now: Now) -> list[Action]:
        """Report that the store could not write the outbox rows of these messages."""


def merge_tables[K, V](*tables: Mapping[K, V]) -> dict[K, V]:
    """Merge handler tables. Raises `ValueError` if a key occurs in more than one."""
    merged: dict[K, V] = {}
    for table in tables:
        if duplicates := merged.keys() & table.keys():
            raise ValueError(f"duplicate handlers for {', '.join(map(str, duplicates))}")
        merged.update(table)
    return merged
