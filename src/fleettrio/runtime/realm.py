"""What the tasks of one broker session see of the executor: of the own fleet's realm, or of the coordinator's.

A session, its supervisor and its tasks are the same code for both. Here the realms part on the way in: what happens in
the coordinator's session reaches the core as `FromCoordinator`; on the way out the core says `AtCoordinator`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Protocol

from fleettrio.clock import Clock, StallDetector
from fleettrio.core.fleet.link import BrokerLink
from fleettrio.core.gateway import Gateway
from fleettrio.core.model.events import Event, FromCoordinator, StoreFailed
from fleettrio.ids import Gid
from fleettrio.runtime.calls import PendingCalls
from fleettrio.runtime.executor import Executor, SessionPorts
from fleettrio.store.crash_guard import Hand
from fleettrio.store.store import Store
from fleettrio.wire.fleet import Fleet

__all__ = ("CoordinatorRealm", "Realm")


class Realm(Protocol):
    """As the `Executor` itself is, for the own fleet."""

    gateway: Gateway
    store: Store
    clock: Clock
    calls: PendingCalls
    pulse: StallDetector | None
    session: SessionPorts | None

    @property
    def link(self) -> BrokerLink:
        """The state of this realm's link to its broker."""

    @property
    def fleet(self) -> Fleet:
        """Whom this realm trusts."""

    @property
    def may_take(self) -> bool: ...

    @property
    def hands(self) -> Sequence[Hand]:
        """Where its two consumers, of messages and of control, note what they have in hand."""

    def acts_on(self, kind: str) -> bool:
        """True for control kinds that are recorded, and known again."""

    def kept_as(self, gid: Gid) -> Gid:
        """By which gid the rows of what was sent to `gid` in this realm are kept here."""

    def glances(self, gids: Iterable[Gid]) -> list[Event]:
        """What a glance at these agents shows, to be told at once with what came for them."""

    async def handle(self, *events: Event) -> None: ...

    async def confirms_settled(self) -> None: ...


class CoordinatorRealm:
    """The executor for a session at the coordinator's broker."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self.gateway, self.store, self.clock = executor.gateway, executor.store, executor.clock
        self.calls, self.pulse = executor.calls, executor.pulse

    @property
    def session(self) -> SessionPorts | None:
        return self._executor.coordinator

    @session.setter
    def session(self, ports: SessionPorts | None) -> None:
        self._executor.coordinator = ports

    @property
    def link(self) -> BrokerLink:
        return self.gateway.coordination.link

    @property
    def fleet(self) -> Fleet:
        return self.gateway.leads.fleet

    @property
    def may_take(self) -> bool:
        return self._executor.may_take

    @property
    def hands(self) -> Sequence[Hand]:
        return self.store.in_hand.hands[2:]

    def acts_on(self, kind: str) -> bool:
        """Nothing from there acts on this host."""
        return False

    def kept_as(self, gid: Gid) -> Gid:
        return self.gateway.leads.kept_as(gid)

    def glances(self, gids: Iterable[Gid]) -> list[Event]:
        """Coordination is looked after with everything else that a lead is told."""
        return []

    async def handle(self, *events: Event) -> None:
        """As `Executor.handle`. The store is one for both realms."""
        await self._executor.handle(*(e if isinstance(e, StoreFailed) else FromCoordinator(e) for e in events))

    async def confirms_settled(self) -> None:
        await self._executor.confirms_settled(self.link)
