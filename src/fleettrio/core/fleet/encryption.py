"""Decide which messages are encrypted, and for which keys. `wire.sealing` encrypts them.

Invariants:
1. A host gets plaintext only if this host has accepted messages from it and none had `opens`. That takes a signature
   which only a release without encryption makes, so nobody on the path can cause it. No failure causes it either.
2. A host that has signed `opens` gets no plaintext again until the operator forgets it. Even then, what it signed
   before its upgrade counts for nothing, because the path can withhold and replay that.
3. With `required`, no host gets plaintext. Otherwise one member that needs it makes a whole broadcast plaintext.
4. A host that may get no plaintext but cannot decrypt is sent no messages. Its own are refused, because it could not
   read their receipts.
5. Refusals and dead-letter reports are never encrypted, because the sender's key may be unknown. Attachments
   and STEER always are.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Sequence

import msgspec

from fleettrio.core.model.actions import Action, AppendJournal, Publish, RecordSetting
from fleettrio.core.model.envelopes import gateway_of
from fleettrio.core.model.handlers import Refused
from fleettrio.core.model.rows import Peer
from fleettrio.ids import FleetId, HostId, Now
from fleettrio.wire.envelope import RECEIPT_KINDS, Envelope, Kind
from fleettrio.wire.fleet import Fleet, needs_grant
from fleettrio.wire.kinds import NEVER_PLAIN
from fleettrio.wire.sealing import OPENS, SEALED_KINDS
from fleettrio.wire.signing import SKEW_MS

__all__ = ("ANNOUNCED", "NOT_ENCRYPTED", "Encryption", "Support", "setting_name")

NOT_ENCRYPTED = "not-encrypted"
ANNOUNCED = "SEALED"
"""Listed among a host's kinds, which earlier releases store too. After an upgrade it tells their peers apart."""
_UNSUPPORTED, _ROLLED_BACK = 0, -1


class Support(enum.StrEnum):
    """What this host knows about another host's ability to decrypt."""

    ENCRYPTED = "encrypted"
    UNKNOWN = "unknown"
    UNSUPPORTED = "unsupported"
    ROLLED_BACK = "rolled-back"


def setting_name(fleet_id: FleetId, *, is_coordinator: bool = False) -> str:
    """Return the name under which the store keeps a realm's record."""
    return f"{'coordinator-' if is_coordinator else ''}opens:{fleet_id}"


class _Record(msgspec.Struct):
    opens: dict[HostId, int] = {}
    since: dict[HostId, int] = {}
    """The time, by each host's own clock, at which it is known to have run a release that decrypts."""


def _restore(stored: str, peers: Sequence[Peer]) -> _Record:
    """Decode the record. The first start after an upgrade has none, and a damaged one leaves every host unknown."""
    if not stored:
        opens = {peer.host: OPENS if ANNOUNCED in peer.kinds else _UNSUPPORTED for peer in peers if peer.kinds}
        return _Record(opens, {peer.host: peer.heard_at + peer.offset_ms for peer in peers if opens.get(peer.host)})
    try:
        return msgspec.json.decode(stored, type=_Record)
    except msgspec.DecodeError:
        return _Record()


class Encryption:
    """The highest `opens` that each other host of one realm has signed. `stored` is the value of `setting`."""

    def __init__(
        self,
        me: HostId,
        fleet: Callable[[], Fleet],
        setting: str,
        stored: str,
        peers: Sequence[Peer] = (),
        *,
        is_required: bool,
    ) -> None:
        self.is_required = is_required
        self._me = me
        self._current_fleet = fleet
        self._setting = setting
        self._record = _restore(stored, peers)
        self._opens = self._record.opens
        self._fleet: Fleet | None = None
        self._keys: dict[HostId, bytes] = {}
        self._valid_keys: dict[HostId, bytes] = {}
        self._gateways: dict[str, HostId] = {}

    def support(self, host: HostId) -> Support:
        opens = self._opens.get(host)
        if opens is None:
            return Support.UNKNOWN
        return {_UNSUPPORTED: Support.UNSUPPORTED, _ROLLED_BACK: Support.ROLLED_BACK}.get(opens, Support.ENCRYPTED)

    # --- sending

    def send_error(self, host: HostId) -> tuple[str, str] | None:
        """Return the reason code and error text if `host` can be sent nothing that needs encryption."""
        opens = self._opens.get(host)
        if opens == _ROLLED_BACK:
            return NOT_ENCRYPTED, f"{host} was rolled back to a release that cannot decrypt messages"
        if opens == _UNSUPPORTED and self.is_required:
            return NOT_ENCRYPTED, f"{host} runs a release that cannot decrypt messages, and encryption is required"
        return None

    def readers(self, publish: Publish) -> tuple[bytes, ...] | None:
        """Return the public keys for which to seal a message, or None if it is published as it is."""
        envelope = publish.envelope
        if envelope.kind not in SEALED_KINDS or (envelope.blind is None and envelope.kind in RECEIPT_KINDS):
            return None
        if (fleet := self._current_fleet()) is not self._fleet:
            self._select_keys(fleet)
        if envelope.kind == Kind.BROADCAST and not publish.bridge_to:  # groups are open, and members may be unknown
            if self.is_plain_broadcast({row.to_host for row in publish.sent}):
                return None
            # A host whose members were reported as failed must not be able to read its copy after an upgrade.
            return tuple([key for host, key in self._valid_keys.items() if not self.send_error(host)])
        host = publish.bridge_to or (publish.sent[0].to_host if publish.sent else HostId(envelope.to))
        if not publish.sent:  # a chunk or the copy of a reply is addressed to a gateway
            host = self._gateways.get(envelope.to, host)
        if self._gets_plaintext(host) and envelope.files is None and envelope.kind not in NEVER_PLAIN:
            return None
        key = (self._keys if envelope.kind in RECEIPT_KINDS else self._valid_keys).get(host)
        return (key,) if key else ()

    def is_plain_broadcast(self, hosts: Iterable[HostId]) -> bool:
        """Return whether a broadcast through the broker to members on these hosts is not encrypted."""
        return any(self._gets_plaintext(host) and self._current_fleet().trusts(host) for host in hosts)

    def _gets_plaintext(self, host: HostId) -> bool:
        return self._opens.get(host) == _UNSUPPORTED and not self.is_required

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

    # --- receiving

    def check(self, envelope: Envelope) -> None:
        """Raise `Refused` for a verified message whose sender could not be told its outcome (invariant 4).

        So is a question whose answer would be sealed: an earlier release would pass the ciphertext to the asker.
        """
        if envelope.opens or not needs_grant(envelope.kind):
            return
        host, support = envelope.host, self.support(envelope.host)
        if support is not Support.ENCRYPTED and self.is_required:
            raise Refused(NOT_ENCRYPTED, f"that host requires encryption; update fleettrio on {host}")
        is_sealed = support is Support.ENCRYPTED or (support is Support.UNKNOWN and self._predates_upgrade(envelope))
        if support is Support.ROLLED_BACK or (envelope.kind == Kind.ASK and is_sealed):
            raise Refused(NOT_ENCRYPTED, f"run `fleettrio host forget {host}` there to allow plaintext again")

    def on_accepted(self, envelope: Envelope, now: Now) -> list[Action]:
        """Learn from a verified message that is neither a duplicate nor refused."""
        known, opens = self._opens.get(envelope.host), envelope.opens or _UNSUPPORTED
        return self._set(envelope, opens, now) if known is None or _ROLLED_BACK < known < opens else []

    def on_new_epoch(self, envelope: Envelope, now: Now) -> list[Action]:
        """Learn from the first heartbeat or directory of a daemon, which alone shows the release that runs now."""
        host, known = envelope.host, self._opens.get(envelope.host, _UNSUPPORTED)
        if envelope.opens:
            return self._set(envelope, envelope.opens, now) if known != envelope.opens else []
        if known < OPENS or not (recorded := self._set(envelope, _ROLLED_BACK, now)):
            return []
        text = f"{host} no longer decrypts; update it, or check its version and run `fleettrio host forget {host}`"
        alarm = AppendJournal("encryption", None, None, envelope.trace_id, host, Support.ROLLED_BACK, text, alarm=True)
        return [*recorded, alarm]

    def forget(self, host: HostId) -> list[Action]:
        """Make `host` unknown. Return no actions if it already is."""
        return [] if self._opens.pop(host, None) is None else self.record()

    def record(self, _: Now | None = None) -> list[Action]:
        """Store the record, which is kept in memory even if a write fails."""
        return [RecordSetting(self._setting, msgspec.json.encode(self._record).decode())]

    def _predates_upgrade(self, envelope: Envelope) -> bool:
        return not envelope.opens and envelope.ts <= self._record.since.get(envelope.host, -1)

    def _set(self, envelope: Envelope, opens: int, now: Now) -> list[Action]:
        host, since = envelope.host, self._record.since
        if host == self._me or self._predates_upgrade(envelope):
            return []
        self._opens[host] = opens
        if opens >= OPENS:  # a clock that is far ahead must not make a later rollback impossible
            since[host] = max(since.get(host, 0), min(envelope.ts, now.wall + SKEW_MS))
        return self.record()
