"""Select the link that carries a message: the fleet's broker, the coordinator's broker or the bridge.

No link carries anything but receipts and recalls to a revoked host, or from this host once it is revoked.
"""

import itertools
from collections.abc import Iterable
from typing import Protocol

import msgspec

from fleettrio.core.fleet.link import BrokerLink, ForSent, Purpose
from fleettrio.core.model.actions import AtCoordinator, Fail, Publish, RecordKey
from fleettrio.core.model.endings import HOST_REVOKED
from fleettrio.core.model.events import BridgeStatus
from fleettrio.core.model.kinds import NEEDS_COURIER, OUTLASTS_TRUST
from fleettrio.core.model.rows import SentRow
from fleettrio.errors import FAILED, NO_BROKER, ProtocolMisuse
from fleettrio.ids import HostId, Now
from fleettrio.wire.envelope import Envelope, Kind
from fleettrio.wire.fleet import Fleet

NOT_LIVE = "bridge-not-live"
NOT_LIVE_HINT = "start `fleettrio-bridge run` on both hosts, or read its output; plain messages are queued without it"


def send_failure(call: int, problem: tuple[str, str], hint: str) -> Fail:
    """Return the failure for a link's `send_error`. `hint` is the advice for a link that is merely down."""
    if problem[0] in (HOST_REVOKED, "revoked"):
        return Fail(call, FAILED, *problem, "`fleettrio host list` shows the trusted hosts")
    return Fail(call, NO_BROKER, *problem, NOT_LIVE_HINT if problem[0] == NOT_LIVE else hint)


class Link(Protocol):
    """A route for outgoing messages."""

    @property
    def is_open(self) -> bool:
        """Whether control messages and receipts can be published."""

    def send_error(self) -> tuple[str, str] | None:
        """Return the reason code and error text with which a send must fail, or None if it can proceed."""

    def publish(self, purpose: Purpose, envelope: Envelope, body: bytes) -> Publish | AtCoordinator:
        """Register a publish and return the action that performs it."""

    def publish_sent(
        self, rows: tuple[SentRow, ...], envelope: Envelope, body: bytes, key_record: RecordKey | None = None
    ) -> Publish | AtCoordinator:
        """Return the action that publishes a message and applies the result to its outbox rows."""


class BridgeLink:
    """The spool that `fleettrio-bridge` sends from. It has no sessions: each publish ends with one `Spooled` event."""

    def __init__(self, hosts: frozenset[HostId]) -> None:
        self.hosts = hosts
        self.untrusted: frozenset[HostId] = frozenset()
        self.status = BridgeStatus()
        self._ids = itertools.count(1)
        self._pending: dict[int, tuple[Purpose, Publish]] = {}

    def set_trusted(self, hosts: Iterable[HostId]) -> None:
        """Send only receipts and recalls to bridged hosts other than these."""
        self.untrusted = self.hosts.difference(hosts)

    def set_status(self, status: BridgeStatus) -> None:
        self.status = status

    def publish(
        self,
        host: HostId,
        purpose: Purpose,
        envelope: Envelope,
        body: bytes,
        sent: tuple[SentRow, ...] = (),
        key_record: RecordKey | None = None,
    ) -> Publish:
        """Register a parcel for `host` and return the action that spools it."""
        publish = Publish(
            id=next(self._ids),
            exchange="",
            mandatory=True,
            persistent=True,
            envelope=envelope,
            body=body,
            sent=sent,
            key_record=key_record,
            bridge_to=host,
        )
        self._pending[publish.id] = purpose, publish
        return publish

    def complete(self, publish_id: int) -> tuple[Purpose, Publish]:
        """Remove a publish that has a result, and return it with its purpose."""
        return self._pending.pop(publish_id)


class _BridgeRoute(msgspec.Struct, frozen=True):
    """The `Link` for one kind of message to one bridged host."""

    bridge: BridgeLink
    host: HostId
    kind: str

    @property
    def is_open(self) -> bool:
        return self.send_error() is None

    def send_error(self) -> tuple[str, str] | None:
        if self.host in self.bridge.untrusted and self.kind not in OUTLASTS_TRUST:
            return "bridge-untrusted", f"{self.host} is revoked or not in the fleet file"
        if self.kind in NEEDS_COURIER and not self.bridge.status.is_live:
            return NOT_LIVE, f"{self.host} is bridged, and no courier is connected to the rendezvous"
        return None

    def publish(self, purpose: Purpose, envelope: Envelope, body: bytes) -> Publish:
        return self.bridge.publish(self.host, purpose, envelope, body)

    def publish_sent(
        self, rows: tuple[SentRow, ...], envelope: Envelope, body: bytes, key_record: RecordKey | None = None
    ) -> Publish:
        purpose = ForSent(tuple(row.key for row in rows), body)
        return self.bridge.publish(self.host, purpose, envelope, body, rows, key_record)


class _ClosedRoute(msgspec.Struct, frozen=True):
    """A `Link` with a `Links.barrier`. It still carries the response to a request that was accepted before."""

    link: Link
    error: tuple[str, str]
    is_open: bool = False

    def send_error(self) -> tuple[str, str]:
        return self.error

    def publish(self, purpose: Purpose, envelope: Envelope, body: bytes) -> Publish | AtCoordinator:
        return self.link.publish(purpose, envelope, body)

    def publish_sent(
        self, rows: tuple[SentRow, ...], envelope: Envelope, body: bytes, key_record: RecordKey | None = None
    ) -> Publish | AtCoordinator:
        raise ProtocolMisuse(f"a {envelope.kind} was published although {self.error[1]}")


class _Realm(msgspec.Struct):
    """What the fleet and the coordinator each have of their own."""

    broker: BrokerLink
    revoked: dict[HostId, tuple[str, str]] = {}
    """The send error for each host that a revocation cuts off."""


class Links:
    """The links of one realm. Every message for a single host gets its link from `link_for`."""

    def __init__(
        self, broker: BrokerLink, coordinator: BrokerLink | None = None, bridged: frozenset[HostId] = frozenset()
    ) -> None:
        self.broker = broker
        self.bridge = BridgeLink(bridged)
        self._fleet = _Realm(broker)
        self._coordinator = _Realm(coordinator or broker)

    def set_fleet(self, fleet: Fleet, me: HostId, *, is_coordinator: bool = False) -> None:
        """Apply the revocations of a fleet file."""
        own = "revoked", f"the fleet's owner revoked {me}, which can rejoin only under a new host id"
        errors = dict.fromkeys(fleet.hosts, own) if fleet.is_revoked(me) else {}
        errors |= {host: (HOST_REVOKED, f"the fleet's owner revoked {host}") for host in fleet.revoked_hosts() - {me}}
        errors.pop(me, None)
        (self._coordinator if is_coordinator else self._fleet).revoked = errors

    def barrier(self, host: HostId, kind: str) -> tuple[str, str] | None:
        """Return the reason code and error text if `kind` cannot be sent to `host` even when its link is up."""
        if kind in OUTLASTS_TRUST:
            return None
        realm = self._coordinator if kind == Kind.COORD else self._fleet
        return realm.revoked.get(host)

    def link_for(self, host: HostId, kind: str) -> Link:
        """Return the link that carries messages of `kind` to `host`."""
        link: Link = self.broker
        if kind == Kind.COORD:
            link = self._coordinator.broker
        elif host in self.bridge.hosts:
            link = _BridgeRoute(self.bridge, host, kind)
            if host in self.bridge.untrusted:
                return link
        return _ClosedRoute(link, error) if (error := self.barrier(host, kind)) else link

    def knows_presence(self, host: HostId, now: Now) -> bool:
        """Return whether missing heartbeats mean that `host` is offline."""
        return host not in self.bridge.hosts and not self.broker.is_settling(now)

    def publish(self, purpose: Purpose, envelope: Envelope, body: bytes) -> Publish | AtCoordinator:
        """Publish a control message or receipt to the host that it is addressed to."""
        return self.link_for(HostId(envelope.to), envelope.kind).publish(purpose, envelope, body)
