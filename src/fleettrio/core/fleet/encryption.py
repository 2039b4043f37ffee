"""Select the keys for which each message is sealed. `wire.sealing` encrypts it.

Invariants:
1. Neither a setting nor anything that a peer announces causes plaintext.
2. Refusals and dead-letter reports are the only unencrypted receipts, because the sender's key may be unknown.
3. A message from a host that cannot decrypt is refused, because that host could not read the receipts. Parcels are
   exempt, since they are files that can outlast an upgrade of both hosts.
"""

from collections.abc import Callable

from fleettrio.core.model.actions import Publish
from fleettrio.core.model.envelopes import gateway_of
from fleettrio.core.model.events import Arrived
from fleettrio.core.model.handlers import Refused
from fleettrio.ids import BRIDGE_EPOCH, HostId
from fleettrio.wire.envelope import RECEIPT_KINDS, Kind
from fleettrio.wire.fleet import Fleet, needs_grant
from fleettrio.wire.sealing import SEALED_KINDS


def check_can_decrypt(event: Arrived) -> None:
    """Raise `Refused` for a verified message whose sender could not be told its outcome."""
    envelope = event.message.envelope
    if envelope.opens or not needs_grant(envelope.kind):
        return
    if event.tag.epoch != BRIDGE_EPOCH or envelope.kind == Kind.ASK:  # the asker would be given the ciphertext
        raise Refused("not-encrypted", f"that host requires encryption; update fleettrio on {envelope.host}")


class Encryption:
    """The public keys of one realm's hosts."""

    def __init__(self, fleet: Callable[[], Fleet]) -> None:
        self._current_fleet = fleet
        self._fleet: Fleet | None = None
        self._keys: dict[HostId, bytes] = {}
        self._valid_keys: dict[HostId, bytes] = {}
        self._gateways: dict[str, HostId] = {}

    def readers(self, publish: Publish) -> tuple[bytes, ...] | None:
        """Return the public keys for which to seal a message, or None if it is published as it is."""
        envelope = publish.envelope
        if envelope.kind not in SEALED_KINDS or (envelope.blind is None and envelope.kind in RECEIPT_KINDS):
            return None
        if (fleet := self._current_fleet()) is not self._fleet:
            self._select_keys(fleet)
        if envelope.kind == Kind.BROADCAST and not publish.bridge_to:  # groups are open, and members may be unknown
            return tuple([key for host, key in self._valid_keys.items() if host not in publish.excluded])
        host = publish.bridge_to or (publish.sent[0].to_host if publish.sent else HostId(envelope.to))
        if not publish.sent:  # a chunk or the copy of a reply is addressed to a gateway
            host = self._gateways.get(envelope.to, host)
        key = (self._keys if envelope.kind in RECEIPT_KINDS else self._valid_keys).get(host)
        return (key,) if key else ()

    def _select_keys(self, fleet: Fleet) -> None:
        """Select each host's newest valid key. A revoked host has none, but reads its receipts until it is removed."""
        self._fleet = fleet
        self._keys = {
            host: max(entry.keys, key=lambda key: ((key.host, key.gen) not in fleet.revoked, key.gen)).key
            for host, entry in fleet.hosts.items()
            if entry.keys
        }
        self._valid_keys = {host: key for host, key in self._keys.items() if fleet.trusts(host)}
        self._gateways = {gateway_of(fleet.fleet_id, host): host for host in fleet.hosts}
