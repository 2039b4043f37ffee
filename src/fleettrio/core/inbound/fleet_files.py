"""Carry the fleet file to another region.

Relays forward only signed messages, so the file travels as the body of a FLEET_FILE message to one host. That host
publishes it on its own broker, where every host of the region receives it (`fleet.distribution`).
"""

from fleettrio.core.fleet.link import BrokerLink, ForControl
from fleettrio.core.inbound.trust import Trust
from fleettrio.core.model.actions import Action, Republish
from fleettrio.core.model.envelopes import GatewayIdentity, control
from fleettrio.core.model.events import FleetFileDue
from fleettrio.core.model.handlers import Handlers, Refused
from fleettrio.core.model.tiers import Lane
from fleettrio.core.model.topology import CONTROL, fleet_file_key
from fleettrio.errors import ConfigError
from fleettrio.ids import Now, TraceId
from fleettrio.wire.envelope import Kind
from fleettrio.wire.fleetfile import read_fleet
from fleettrio.wire.fleetmerge import is_news
from fleettrio.wire.signing import VerifiedEnvelope


class FleetFileCarrier:
    """Sends and receives FLEET_FILE messages."""

    def __init__(self, me: GatewayIdentity, link: BrokerLink, trust: Trust, trace_id: TraceId) -> None:
        self._me = me
        self._link = link
        self._trust = trust
        self._trace_id = trace_id
        self.handlers: Handlers = {FleetFileDue: self._send}

    def _send(self, event: FleetFileDue, now: Now) -> list[Action]:
        if not self._link.is_open:
            return []
        envelope = control(self._me, Kind.FLEET_FILE, event.host, trace_id=self._trace_id, now=now)
        return [self._link.publish(ForControl(), envelope, event.data)]

    def arrive(self, message: VerifiedEnvelope, now: Now) -> list[Action]:
        """Publish a newer or conflicting fleet file to this region. Raise `Refused` unless the owner signed it."""
        current = self._trust.fleet
        try:
            fleet = read_fleet(message.body, pinned_owner=current.owner_key)
        except ConfigError as error:
            raise Refused("malformed", "not a fleet file that this fleet's owner signed") from error
        if fleet.fleet_id != current.fleet_id or not is_news(fleet, current) or not self._link.is_open:
            return []
        publish_id = self._link.register(ForControl(), Lane.CONTROL)
        return [Republish(publish_id, CONTROL, fleet_file_key(), True, 0, {}, message.body, Lane.CONTROL)]
