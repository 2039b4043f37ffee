"""A broker session's view of the executor.

A realm is one broker's trust domain: either this host's fleet, or the coordinator that the contacts of several fleets
share. Sessions, their supervisor and their tasks use the same code for both. Events from the coordinator's session
reach the core wrapped in `FromCoordinator`, and the core wraps actions for that session in `AtCoordinator`.
"""

from collections.abc import Iterable, Sequence
from typing import Protocol

from fleettrio.core.fleet.encryption import Encryption
from fleettrio.core.fleet.link import BrokerLink
from fleettrio.core.gateway import Gateway
from fleettrio.core.model.broker_software import BrokerSoftware
from fleettrio.core.model.events import Event, FromCoordinator, StoreFailed
from fleettrio.daemon.clock import Clock, StallDetector
from fleettrio.daemon.runtime.calls import Requester
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.session_ports import SessionPorts
from fleettrio.daemon.store.crash_guard import InFlightSlot
from fleettrio.daemon.store.store import Store
from fleettrio.ids import Gid
from fleettrio.wire.fleet import Fleet


class Realm(Requester, Protocol):
    """The interface between a broker session and the core. `Executor` implements it for this host's own fleet."""

    gateway: Gateway
    store: Store
    clock: Clock
    stall_detector: StallDetector | None

    @property
    def session(self) -> SessionPorts | None:
        """The open session with this realm's broker, if any."""

    def set_session(self, session: SessionPorts | None) -> None:
        """Dispatch this realm's broker actions to `session` from now on."""

    def set_software(self, software: BrokerSoftware) -> None:
        """Record the software of this realm's broker, which diagnoses need even if no session opens."""

    @property
    def link(self) -> BrokerLink:
        """The state of this realm's link to its broker."""

    @property
    def fleet(self) -> Fleet:
        """The hosts that this realm trusts."""

    @property
    def encryption(self) -> Encryption:
        """The keys for which messages to those hosts are sealed."""

    @property
    def may_consume(self) -> bool: ...

    @property
    def in_flight_slots(self) -> Sequence[InFlightSlot]:
        """The crash guard slots of the inbox consumer and the control consumer, in that order."""

    def is_control_request(self, kind: str) -> bool:
        """Return whether messages of this kind are control requests, which are stored and deduplicated."""

    def storage_gid(self, gid: Gid) -> Gid:
        """Return the gid under which messages addressed to `gid` in this realm are stored."""

    def readiness_events(self, gids: Iterable[Gid]) -> list[Event]:
        """Return readiness events for these agents, to be handled in the same batch as their messages."""

    async def confirms_settled(self) -> None: ...


class CoordinatorRealm(Requester):
    """Adapts the executor for a session with the coordinator's broker."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self.gateway, self.store, self.clock = executor.gateway, executor.store, executor.clock
        self.calls, self.stall_detector = executor.calls, executor.stall_detector

    @property
    def session(self) -> SessionPorts | None:
        return self._executor.coordinator

    def set_session(self, session: SessionPorts | None) -> None:
        self._executor.set_coordinator_session(session)

    def set_software(self, software: BrokerSoftware) -> None:
        self._executor.set_coordinator_software(software)

    @property
    def link(self) -> BrokerLink:
        return self.gateway.coordination.link

    @property
    def fleet(self) -> Fleet:
        return self.gateway.leads.fleet

    @property
    def encryption(self) -> Encryption:
        return self.gateway.coordinator_encryption

    @property
    def may_consume(self) -> bool:
        return self._executor.may_consume

    @property
    def in_flight_slots(self) -> Sequence[InFlightSlot]:
        return self.store.crash_guard.slots[2:4]

    def is_control_request(self, kind: str) -> bool:
        """Return False: this host accepts no control requests through the coordinator."""
        return False

    def storage_gid(self, gid: Gid) -> Gid:
        return self.gateway.leads.local_gid(gid)

    def readiness_events(self, gids: Iterable[Gid]) -> list[Event]:
        """Return no events: the contact's delivery task checks readiness for coordination messages."""
        return []

    async def handle(self, *events: Event) -> None:
        """Pass events to the executor as `FromCoordinator`, except `StoreFailed`: both realms share one store."""
        await self._executor.handle(*(e if isinstance(e, StoreFailed) else FromCoordinator(e) for e in events))

    async def confirms_settled(self) -> None:
        await self._executor.confirms_settled(self.link)
